// `sluice status --page` (decision 0056).
#pragma once

#include <functional>

#include "api/cluster_status.h"

namespace sluice::cli {

/// Prints a link with a new token, and serves the status page on loopback to whoever has that token. Returns
/// only if it cannot listen. `statuses` is called on other threads, and may block.
Result<void> serve_page(std::function<std::vector<ClusterStatus>()> statuses);

}  // namespace sluice::cli
