// Decides what a restore in place changes. Nothing here does I/O.
#pragma once

#include <set>

#include "api/node_contents.h"

namespace sluice {

/// The state that the mount should get, by the paths in it.
struct WantedState {
  enum class Extent {
    database,    ///< one database, which keeps its owner and mode if it exists
    part,        ///< whatever else the mount has stays
    everything,  ///< an undo, which removes the rest
  };
  Extent extent = Extent::everything;
  /// A database's entry has the mode 0 if the backup lacks its owner and mode.
  storage::ManifestEntries entries{};
  std::map<std::string, DatabaseContent> databases{};
  storage::ManifestEntries parents{};  ///< the directories above `entries`, in case they are missing
  std::string service_user{};          ///< see storage::kServiceUserAttribute; may be empty
  std::string version{};  ///< see storage::kVersionAttribute; an undo records it, unless it is empty
  std::string point{};    ///< of an undo; see storage::kUndoAttribute
};

struct PresentState : NodeContents {
  /// Paths that the node does not list, such as local files and sockets, in the directories that may be
  /// removed.
  std::set<std::string> unlisted{};
  bool can_change_owners = true;
};

struct Change {
  enum class Kind { remove, make_directory, write_file, link, make_symlink, import_database, set_attributes };
  Kind kind;
  std::string path;
  storage::ManifestEntry entry{};  ///< for `remove` the present one, and otherwise the wanted one
  std::string source{};            ///< for `link`, another name of the file
};

struct InPlacePlan {
  std::vector<Change>
      changes{};            ///< in the order of their execution; empty if the mount has the wanted state
  std::size_t skipped = 0;  ///< wanted paths that are now local, or excluded from the backup
};

/// Leaves alone whatever is right already, and whatever the backup could not bring back. Errc::exists if a
/// directory that must stay has the name of something else.
Result<InPlacePlan> plan_in_place(const WantedState& wanted, const PresentState& present);

/// Such as "write uploads/a.jpg".
std::string to_string(const Change& change);

}  // namespace sluice
