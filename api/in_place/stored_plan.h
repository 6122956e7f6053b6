// The files by which a command hands a restore in place to the node (docs/internals/operations.md).
#pragma once

#include "api/in_place/plan.h"

namespace sluice {

// These paths are below the data directory.
/// A command holds a lock on it for as long as it restores.
inline constexpr const char* kRestoreLock = "/tmp";
/// Has the new content, and the next three files.
inline constexpr const char* kStagingDirectory = "/tmp/restore";
/// Tells the node that the coming stop of the application is for a command that holds the lock.
inline constexpr const char* kStopAnnouncement = "/tmp/restore/stopping";
/// The node renames it to the next one before its first change. Whoever removes it knows that none was made.
inline constexpr const char* kOfferedPlan = "/tmp/restore/offered-plan";
inline constexpr const char* kAcceptedPlan = "/tmp/restore/plan";
/// Exists while the mount may have only a part of the accepted plan of an undo.
inline constexpr const char* kUnfinishedUndo = "/unfinished-undo";

/// It has the wanted state instead of the changes, so that the node can plan again after a crash.
struct StoredPlan {
  WantedState wanted{};
  std::set<std::string>
      damaged{};       ///< paths that the disk has damaged, so they differ whatever the node lists
  bool force = false;  ///< also replace a database that the node withholds
};

std::string encode_plan(const StoredPlan& plan);
/// Errc::corrupt.
Result<StoredPlan> decode_plan(std::string_view text);

/// The file in the staging directory with the content of `path`. Empty if it needs none.
std::string staged_name(const WantedState& wanted, const std::string& path);
std::string staged_name(const WantedState& wanted, const Change& change);
std::string staged_name(const storage::FileVersion& file);
/// Follows the name of a staged database of which only the differing pages are there. That file has the
/// page size and the number of pages, and then each page after its number. All three are 32 bits,
/// little-endian.
inline constexpr const char* kPagesSuffix = ".pages";

/// Completes the node's `contents` for plan_in_place(). `mountpoint` is empty if this process cannot use it.
Result<PresentState> describe_present(NodeContents contents, const StoredPlan& plan,
                                      const std::string& mountpoint);

}  // namespace sluice
