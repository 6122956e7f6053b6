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

  /// True if `other` is one of this node's own URLs, so that its token may be sent there.
  bool has_url(const std::string& other) const;
};

/// Commands find the node for as long as this process keeps the returned descriptor open.
Result<UniqueFd> announce_node(const Config& config);

/// Returns the node with `url`, if that is set and has one. Otherwise returns the node that has started this
/// process, or the only node, or the one on the default port. Considers only nodes with this process's user,
/// network namespace and root directory. Errc::invalid_argument if `url` is empty and several nodes remain.
Result<std::optional<LocalNode>> find_local_node(const std::string& url);

}  // namespace sluice::server
