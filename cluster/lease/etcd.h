// The lease in etcd, version 3.4 or later, by its JSON gateway (which every etcd has).
//
//   KEY          who is primary; goes with the etcd lease of the holder
//   KEY/epoch    the highest epoch ever given out; stays
//   KEY/record   the cluster's record; stays
//
// A user needs read and write permission for these three.
//
// An etcd from before 2024 whose leader's disk hangs for longer than the TTL can end leases that were renewed
// (etcd's issue 15247): another node may then become primary up to a renewal interval before the old one
// notices.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct EtcdLeaseOptions {
  /// http://HOST:PORT or https://HOST:PORT of members. When one does not answer the next one is asked, each
  /// with its part of the time that there is.
  std::vector<std::string> endpoints = {"http://127.0.0.1:2379"};
  /// One for each Sluice cluster.
  std::string key = "sluice/primary";
  std::string user;  ///< empty: no authentication by password
  std::string password;
  std::string ca_file;  ///< PEM; empty: the machine's certificate authorities
  /// Client certificate, PEM; empty: none. etcd wants it without a common name when there are users.
  std::string cert_file;
  std::string key_file;
  /// How long after its last renewal a primary that vanished is replaced, in whole seconds. It renews every
  /// third of that. etcd makes it longer if it is less than one and a half of its election timeouts.
  Duration ttl = std::chrono::seconds(10);
  /// How much earlier than the TTL a primary that cannot renew stops by itself: for clocks that do not run
  /// equally fast, and for stopping its writers.
  Duration margin = std::chrono::seconds(1);
};

/// Errc::invalid_argument: an option that is wrong. Talks to nobody yet.
Result<std::unique_ptr<Leaser>> make_etcd_leaser(EtcdLeaseOptions options);

}  // namespace sluice::cluster
