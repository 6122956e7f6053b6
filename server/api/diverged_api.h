// GET endpoints for diverged transactions saved in lost+found (storage/divergence/diverged.h).
//   /v1/diverged                all reports
//   /v1/diverged/NAME/ID        one report
//   /v1/diverged/NAME/ID/copy   the full copy of the diverged database, if one was saved
//   /v1/diverged/NAME/ID/FILE   one change set, as an LTX file
#pragma once

#include "net/http_server.h"
#include "storage/store.h"

namespace sluice::server {

Result<net::ServerResponse> diverged_request(storage::Store& store, const net::ServerRequest& request);

}  // namespace sluice::server
