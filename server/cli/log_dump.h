// Human-readable output for `sluice log`.
#pragma once

#include <string>

#include "base/bytes.h"
#include "base/errors.h"

namespace sluice::server {

/// Prints the table of `sluice log list` from the API's JSON.
Result<void> print_log_list(const std::string& json);
/// Verifies an LTX file and prints its header, trailer and pages. Returns Errc::corrupt if it is invalid.
Result<void> print_change_set(ByteView image);

}  // namespace sluice::server
