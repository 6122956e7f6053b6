// The lease in Consul: a session with a TTL that locks a key.
//
//   KEY          who is primary, while it is locked
//   KEY/epoch    the highest epoch ever given out; stays
//   KEY/record   the cluster's record; stays
//
// Options mean what LiteFS's configuration means by them, but its nodes and ours cannot share a key. A token
// needs key:write for what begins with KEY and session:write; with a path in the URL also node:write.
//
// A primary that vanished is replaced between TTL and twice the TTL after its last renewal (Consul promises
// the first only), plus the lock delay.
#pragma once

#include <memory>
#include <string>

#include "base/clock.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct ConsulLeaseOptions {
  /// http[s]://[:TOKEN@]HOST:PORT[/PREFIX] of an agent. A prefix stands before the key, and sessions then
  /// belong to a node PREFIX/sluice that is registered for them (Consul clusters that many share want that),
  /// else to the agent.
  std::string url = "http://127.0.0.1:8500";
  /// One for each Sluice cluster.
  std::string key = "sluice/primary";
  std::string token;      ///< wins over the one in the URL; empty: none
  std::string ca_file;    ///< PEM; empty: the machine's certificate authorities
  std::string cert_file;  ///< client certificate, PEM; empty: none
  std::string key_file;
  /// A primary renews every third of that. Consul takes ten seconds to a day, if it is not configured
  /// otherwise.
  Duration ttl = std::chrono::seconds(10);
  /// How long nobody gets the lease of a session that ended without giving it up; at most a minute. For
  /// sessions that are destroyed early, by hand or with their Consul node: the primary may not know yet.
  Duration lock_delay = std::chrono::seconds(1);
  /// How much earlier than the TTL a primary that cannot renew stops by itself: for clocks that do not run
  /// equally fast, and for stopping its writers.
  Duration margin = std::chrono::seconds(1);
};

/// Errc::invalid_argument: an option that is wrong. Talks to nobody yet.
Result<std::unique_ptr<Leaser>> make_consul_leaser(ConsulLeaseOptions options);

}  // namespace sluice::cluster
