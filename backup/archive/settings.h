// Copies of the application's small files outside the mount (decision 0057). Each copy is one object, which
// never expires. The root directory's storage::kSettingsAttribute names the current one, so each restore
// point has its own, and the mount shows none.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "backup/store/object_store.h"

namespace sluice::backup {

struct SettingsFile {
  std::string owner;       ///< USER:GROUP, by name, because the numbers differ between machines
  std::uint32_t mode = 0;  ///< st_mode, of a regular file, a directory or a symbolic link
  std::string content;     ///< for a link, its target
  bool operator==(const SettingsFile&) const = default;
};

struct Settings {
  std::vector<std::string> roots;             ///< the paths that the operator has named
  std::map<std::string, SettingsFile> files;  ///< by absolute path
};

std::string encode_settings(const Settings& settings);
/// A value of the attribute for the `encoded` settings. It is `present` if that has the same content.
std::string settings_reference(const std::string& encoded, const std::string& present);
std::string settings_key(const std::string& reference);
/// Empty if `reference` is. Errc::corrupt if the object does not match it. Blocks.
Result<Settings> read_settings(ObjectStore& store, const std::string& reference);

}  // namespace sluice::backup
