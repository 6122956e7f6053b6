#pragma once

#include <string>

namespace sluice::host {

/// Returns the configuration `edited` with the changes that lead from `before` to `after`. All other lines,
/// including comments, stay as they are. `before` and `after` have one line for each key.
std::string merge_config(const std::string& edited, const std::string& before, const std::string& after);

}  // namespace sluice::host
