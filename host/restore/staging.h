#pragma once

#include "host/restore/in_place.h"

namespace sluice::host {

/// The directory in which a restore in place collects the new content before it changes anything. A killed
/// restore leaves it behind, and the next one uses what is there. Not thread-safe.
class Staging {
 public:
  /// It lies on the data's disk if this process can reach that, and otherwise in $TMPDIR or /var/tmp.
  /// Errc::in_use if another restore is running. The arguments outlive it.
  static Result<std::unique_ptr<Staging>> open(const NodeDescription& node, const WantedState& wanted);
  /// Removes the directory, unless keep() was called.
  ~Staging();

  /// The file with the content for `change`; empty if it needs none.
  std::string path_of(const Change& change) const;
  /// The changes whose content is not here yet, each content once.
  std::vector<Change> missing(const InPlacePlan& plan) const;
  /// Errc::no_space unless the disk can take the missing content, and then the changes themselves.
  Result<void> check_room(const InPlacePlan& plan, const PresentState& present) const;
  /// Gets the missing content. It copies a file that the mount has under another name, and downloads the
  /// rest.
  Result<void> fetch(const InPlacePlan& plan, const PresentState& present, Downloads& downloads) const;
  /// Returns the directory, or an empty string if a repetition would not find it.
  std::string keep();

 private:
  Staging(const NodeDescription& node, const WantedState& wanted) : node_(node), wanted_(wanted) {}
  std::uint64_t size_of(const Change& change) const;

  const NodeDescription& node_;
  const WantedState& wanted_;
  std::string directory_;
  UniqueFd lock_;
  std::map<std::string, std::string> database_files_;  ///< by the path in the mount
};

/// Copies the regular file `from`, which must have this version, to the empty file `to`. Keeps its holes.
/// Errc::corrupt if the content differs.
Result<void> copy_verified(const confined::Path& from, const storage::FileVersion& version, int to);

}  // namespace sluice::host
