#pragma once

#include <algorithm>
#include <string_view>

namespace sluice::cluster {

/// True if two advertised URLs differ at most in their scheme. The URL tells a member from a clone of its
/// disk (decision 0018), and a member that changes to TLS keeps its host and port.
inline bool is_same_address(std::string_view a, std::string_view b) {
  const auto address = [](std::string_view url) {
    return url.substr(url.starts_with("http") ? std::min(url.find("://"), url.size()) : 0);
  };
  return address(a) == address(b);
}

}  // namespace sluice::cluster
