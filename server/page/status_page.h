// The read-only status page. Its files are in this folder, and the build embeds them. The page gets all its
// data from /v1/cluster.
#pragma once

#include <string>
#include <vector>

#include "net/http_server.h"

namespace sluice::server {

/// `path`, as in net::ServerRequest, must be that of /, /status.css or /status.js.
net::ServerResponse page_file(const std::vector<std::string>& path);

}  // namespace sluice::server
