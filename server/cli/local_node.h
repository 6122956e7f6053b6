// Lets a command find the nodes that its user runs on this machine (decision 0040).
//
// `sluice mount` holds its address and credentials in a memfd, which a command opens through /proc. The
// kernel allows that only to processes that could also read the node's environment, and the memfd ends with
// the node.
#pragma once

#include <optional>
#include <string>

#include "base/fd.h"
#include "server/config/config.h"

namespace sluice::server {

struct LocalNode {
  std::string url;             ///< for commands on this machine
  std::string advertised_url;  ///< may be empty
  SecretFiles secrets;

  /// True if `other` is one of this node's own URLs.
  bool has_url(const std::string& other) const;
  /// Errc::unavailable unless this process's user listens on the port of `url`. Call it before sending the
  /// token without TLS, because another user can take the port while the node does not have it.
  Result<void> check_listens() const;
};

/// Commands find the node for as long as this process keeps the returned descriptor open.
Result<UniqueFd> announce_node(const Config& config);

/// Prefers the node at `url`, then the node that has started this process, then the only node, then the node
/// at the default address. Considers only nodes with this process's user, network namespace and root
/// directory. Errc::invalid_argument if `url` is empty and none of several nodes is preferred.
Result<std::optional<LocalNode>> find_local_node(const std::string& url);

}  // namespace sluice::server
