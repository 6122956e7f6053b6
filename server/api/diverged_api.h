// GET /v1/diverged…: what only this node had, kept in lost+found (storage/divergence/diverged.h).
//   /v1/diverged                        the reports
//   /v1/diverged/NAME/ID                one of them
//   /v1/diverged/NAME/ID/copy           the database as it was, if it was kept whole
//   /v1/diverged/NAME/ID/FILE           one of its change sets, an LTX image
#pragma once

#include "server/api/http_server.h"
#include "storage/store.h"

namespace sluice::server {

Result<HttpResponse> diverged_request(storage::Store& store, const HttpRequest& request);

}  // namespace sluice::server
