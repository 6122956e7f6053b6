#include "storage/tree/manifest/local_patterns.h"

#include <fnmatch.h>

#include <algorithm>

#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {

bool LocalPatterns::matches(const std::string& path) const {
  if (patterns.empty()) return false;
  const auto matches_itself = [this](const std::string& one) {
    return std::ranges::any_of(patterns, [&one](const std::string& pattern) {
      const std::size_t name_at = pattern.find('/') == std::string::npos ? one.rfind('/') + 1 : 0;
      return ::fnmatch(pattern.c_str() + (pattern.starts_with('/') ? 1 : 0), one.c_str() + name_at,
                       FNM_PATHNAME) == 0;
    });
  };
  for (std::string above = path; !above.empty(); above = manifest_parent(above))
    if (matches_itself(above)) return true;
  const std::string database = side_file_base(path);
  return !database.empty() && matches_itself(database);
}

std::string side_file_base(const std::string& path) {
  const std::size_t dash = path.rfind('-');
  if (dash == std::string::npos || dash == 0 || path[dash - 1] == '/') return {};
  const std::string_view suffix = std::string_view(path).substr(dash + 1);
  const bool is_super_journal = suffix.size() == 11 && suffix.starts_with("mj") &&
                                suffix.find_first_not_of("0123456789ABCDEF", 2) == std::string_view::npos;
  return suffix == "wal" || suffix == "shm" || suffix == "journal" || is_super_journal ? path.substr(0, dash)
                                                                                       : std::string();
}

}  // namespace sluice::storage
