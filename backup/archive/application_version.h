// Which version of the application uses the data (decision 0057). The functions are pure.
#pragma once

#include <map>
#include <set>
#include <string>

namespace sluice::backup {

/// A systemd service, or a service of a Compose project. No field has a tab or a newline.
struct Component {
  std::string id;  ///< differs between versions: PACKAGE=VERSION, the hash of an executable, or an image's ID
  std::string label;  ///< for people
  /// For a package, "dpkg" or "rpm". For an image, the name to pull. For an executable, its inode, size and
  /// time, which avoid hashing it again.
  std::string source;
  bool operator==(const Component&) const = default;
};
/// By the unit's name, or by PROJECT/SERVICE.
using ApplicationVersion = std::map<std::string, Component>;

/// The value of storage::kVersionAttribute.
struct VersionRecord {
  ApplicationVersion version;
  /// It was recorded before that version first started, so no earlier state has any of its changes.
  bool precedes_start = false;
};
std::string encode_version(const VersionRecord& record);
/// Skips what is malformed.
VersionRecord decode_version(std::string_view text);

/// The components that both versions have, with different IDs.
std::set<std::string> updated_components(const ApplicationVersion& from, const ApplicationVersion& to);
/// Such as "gitea.service from gitea=1.21 to gitea=1.22".
std::string describe_update(const ApplicationVersion& from, const ApplicationVersion& to);

}  // namespace sluice::backup
