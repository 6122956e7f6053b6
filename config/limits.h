#pragma once

#include <cstddef>

namespace sluice {

/// The most text that a configuration may have once its variables and aliases are expanded.
inline constexpr std::size_t kMaxYamlBytes = std::size_t{2} << 20;

}  // namespace sluice
