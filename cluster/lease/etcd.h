// etcd lease store. Uses the built-in JSON gateway of etcd 3.4 or later.
//
//   KEY          the primary; attached to the holder's etcd lease
//   KEY/epoch    the highest epoch ever issued; persistent
//   KEY/record   the cluster record; persistent
//
// The user needs read and write permission on these keys.
//
// Releases before 2024 can revoke renewed leases if the etcd leader's disk stalls for longer than the TTL
// (etcd issue 15247). A new primary may then start up to one renewal interval before the old one notices.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct EtcdLeaseOptions {
  /// http[s]://HOST:PORT of the members. The client tries them in turn, each with a share of the timeout.
  std::vector<std::string> endpoints = {"http://127.0.0.1:2379"};
  /// Unique per Sluice cluster.
  std::string key = "sluice/primary";
  std::string user;  ///< empty: no authentication by password
  std::string password;
  std::string ca_file;  ///< PEM; empty: the machine's certificate authorities
  /// Optional client certificate, PEM. It must have no common name if etcd authentication is enabled.
  std::string cert_file;
  std::string key_file;
  /// Whole seconds from the last renewal until a failed primary is replaced. The primary renews every TTL /
  /// 3. etcd raises the TTL to at least 1.5 times its election timeout.
  Duration ttl = std::chrono::seconds(10);
  /// A primary that cannot renew stops this long before the TTL, to allow for clock drift and stopping
  /// writes.
  Duration margin = std::chrono::seconds(1);
};

/// Does not contact etcd. Errc::invalid_argument: an option is invalid.
Result<std::unique_ptr<Leaser>> make_etcd_leaser(EtcdLeaseOptions options);

}  // namespace sluice::cluster
