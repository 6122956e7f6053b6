#pragma once

#include <functional>
#include <string>

#include "net/http_server.h"

namespace sluice::server {

class NodeBackup;

/// Handles POST /v1/backup/sync, /verify and /take-over on the primary (docs/reference/api.md). `capture`
/// captures the pending commits of one database, or of all for an empty name. Blocks on the stores.
Result<net::ServerResponse> backup_request(const NodeBackup& backup, const net::ServerRequest& request,
                                           const std::function<Result<void>(const std::string&)>& capture);

}  // namespace sluice::server
