// The read-only status page. Its files are in this folder, and the build embeds them. The page gets all its
// data from /v1/cluster.
#pragma once

#include <string>
#include <vector>

#include "net/http_server.h"

namespace sluice::server {

/// `path` is as in net::ServerRequest.
bool is_page_file(const std::vector<std::string>& path);
/// Requires is_page_file().
net::ServerResponse page_file(const std::vector<std::string>& path);

}  // namespace sluice::server
