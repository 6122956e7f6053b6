#pragma once

#include <cstdint>
#include <string>

namespace sluice {

/// A step of a long operation.
struct Progress {
  std::string step;  ///< such as "copying"
  std::uint64_t done_bytes = 0;
  std::uint64_t total_bytes = 0;  ///< 0 if the step cannot be measured
};

}  // namespace sluice
