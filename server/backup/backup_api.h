#pragma once

#include <map>
#include <string>

#include "net/http_server.h"

namespace sluice::server {

class NodeBackup;

/// Handles POST /v1/backup/ACTION on the primary (docs/reference/api.md). The caller
/// has captured the pending commits, except those of the databases in `uncaptured`, which fail. Blocks on the
/// stores.
Result<net::ServerResponse> backup_request(const NodeBackup& backup, const net::ServerRequest& request,
                                           const std::map<std::string, Error>& uncaptured);

/// Succeeds only if `body` is an answer of backup_request() with results, of which none has failed.
Result<void> check_backup_results(std::string_view body);

}  // namespace sluice::server
