#include "replication/database_filter.h"

#include <fmt/format.h>
#include <fnmatch.h>

#include <algorithm>

namespace sluice::replication {
namespace {

std::size_t first_wildcard(const std::string& pattern) {
  return pattern.find_first_of("*?[\\");
}

}  // namespace

bool DatabaseFilter::matches(const std::string& name) const {
  return !is_partial() || std::any_of(patterns.begin(), patterns.end(), [&name](const std::string& pattern) {
    return ::fnmatch(pattern.c_str(), name.c_str(), 0) == 0;
  });
}

bool DatabaseFilter::may_match_below(const std::string& directory) const {
  if (!is_partial() || directory.empty()) return true;
  const std::string prefix = directory + "/";
  return std::any_of(patterns.begin(), patterns.end(), [&prefix](const std::string& pattern) {
    const std::size_t wildcard = first_wildcard(pattern);
    const std::string_view literal = std::string_view(pattern).substr(0, wildcard);
    return literal.starts_with(prefix) || (wildcard != std::string::npos && prefix.starts_with(literal));
  });
}

bool DatabaseFilter::includes(const DatabaseFilter& other) const {
  if (!is_partial()) return true;
  return other.is_partial() &&
         std::all_of(other.patterns.begin(), other.patterns.end(), [this](const std::string& pattern) {
           return std::find(patterns.begin(), patterns.end(), pattern) != patterns.end() ||
                  (first_wildcard(pattern) == std::string::npos && matches(pattern));
         });
}

std::string DatabaseFilter::to_string() const {
  return fmt::format("{}", fmt::join(patterns, ","));
}

}  // namespace sluice::replication
