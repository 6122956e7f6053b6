// Consul lease store: a session with a TTL locks a key.
//
//   KEY          the primary, while the key is locked
//   KEY/epoch    the highest epoch ever issued; persistent
//   KEY/record   the cluster record; persistent
//
// The options match those of LiteFS, but LiteFS and Sluice nodes cannot share a key. The token needs
// key:write on the prefix KEY, session:write and, if the URL has a path, node:write.
//
// A failed primary is replaced one to two TTLs after its last renewal, plus the lock delay. Consul guarantees
// only the lower bound.
#pragma once

#include <memory>
#include <string>

#include "base/clock.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct ConsulLeaseOptions {
  /// http[s]://[:TOKEN@]HOST:PORT[/PREFIX] of an agent. PREFIX is prepended to the key, and sessions then
  /// belong to a registered node PREFIX/sluice instead of the agent, as shared Consul clusters require.
  std::string url = "http://127.0.0.1:8500";
  /// Unique per Sluice cluster.
  std::string key = "sluice/primary";
  std::string token;      ///< optional; overrides the token in the URL
  std::string ca_file;    ///< PEM; empty: the machine's certificate authorities
  std::string cert_file;  ///< client certificate, PEM; empty: none
  std::string key_file;
  /// The primary renews every TTL / 3. By default Consul accepts ten seconds to one day.
  Duration ttl = std::chrono::seconds(10);
  /// How long the lease stays unavailable after its session ends without a release; at most a minute. Gives
  /// the primary time to notice that an operator or a Consul node failure destroyed its session.
  Duration lock_delay = std::chrono::seconds(1);
  /// A primary that cannot renew stops this long before the TTL, to allow for clock drift and stopping
  /// writes.
  Duration margin = std::chrono::seconds(1);
};

/// Does not contact Consul. Errc::invalid_argument: an option is invalid.
Result<std::unique_ptr<Leaser>> make_consul_leaser(ConsulLeaseOptions options);

}  // namespace sluice::cluster
