#pragma once

#include <string>

#include "base/errors.h"

namespace sluice::server {

/// The second part of `sluice status`: one node's settings, databases and replicas, from the JSON of
/// /v1/status. Lists at most `limit` databases. Safe for a terminal. Errc::protocol if the JSON is malformed.
Result<std::string> status_table(const std::string& json_text, std::size_t limit = 10);

}  // namespace sluice::server
