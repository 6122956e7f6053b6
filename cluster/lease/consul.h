// Consul lease store: two keys that change by check-and-set (cluster/lease/document_leaser.h).
//
//   KEY          the primary and the epoch
//   KEY/record   the cluster record
//
// It uses no session. Consul ends a session at once when its agent leaves, which would break I6, and
// otherwise only after twice its TTL. The token needs key:write on the prefix KEY.
#pragma once

#include <memory>
#include <string>

#include "base/clock.h"
#include "cluster/lease/document_leaser.h"

namespace sluice::cluster {

struct ConsulLeaseOptions : DocumentLeaserOptions {
  /// http[s]://[:TOKEN@]HOST:PORT[/PREFIX] of an agent. PREFIX is prepended to the key.
  std::string url = "http://127.0.0.1:8500";
  /// Unique per Sluice cluster.
  std::string key = "sluice/primary";
  std::string token;      ///< used if the URL has none
  std::string ca_file;    ///< PEM; empty: the machine's certificate authorities
  std::string cert_file;  ///< client certificate, PEM; empty: none
  std::string key_file;
};

/// Does not contact Consul. Errc::invalid_argument: an option is invalid.
Result<std::unique_ptr<Leaser>> make_consul_leaser(ConsulLeaseOptions options);

}  // namespace sluice::cluster
