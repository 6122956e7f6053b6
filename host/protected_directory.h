#pragma once

#include <string>

#include "host/instance.h"
#include "process/processes.h"

namespace sluice::host {

/// Ends the name of a directory with files that were set aside.
inline const std::string kAsideSuffix = ".before-restore";

/// Moves an application's files between its directory and a node's data directory, by renaming them
/// (decision 0051). After an interruption, each file is in one of the two, and either move completes the job.
///
/// Files cannot be renamed to another disk. If the directory is on one, its files go to a hidden subdirectory
/// instead, which the node's unit binds to the data directory before the mount covers it. Needs root.
class ProtectedDirectory {
 public:
  /// Both paths are absolute, and `path` has no symbolic links.
  ProtectedDirectory(std::string path, std::string data_dir);

  /// The hidden subdirectory, or an empty string if the data directory needs none.
  std::string covered_data_dir() const { return storage_ != data_dir_ ? storage_ : ""; }
  /// Where the data directory really is.
  const std::string& storage() const { return storage_; }
  /// Errc::exists if there is anything already, which move_back() would delete.
  Result<void> check_is_new() const;
  /// True once a node has started with the files.
  bool has_node_data() const { return path_exists(storage_ + "/node.json"); }
  /// True if, in addition, the directory has nothing of its own.
  bool has_only_node_data() const;
  /// True if there is anything other than directories, whether it has been moved or not.
  bool has_files() const;
  /// True for an entry of the directory that is not the application's.
  bool stays_in_directory(const std::string& name) const;
  /// Errc::in_use names the programs that use the directory. If `ignored` is not empty, the processes of
  /// those units do not count, and neither do containers, which the units may have started.
  Result<void> check_unused(const Units& ignored) const;

  /// An unused path for set_aside(): beside the directory, or in the data directory if that is a disk of its
  /// own.
  std::string choose_place_aside() const;
  /// The directories with files that were set aside, after move_back().
  std::vector<std::string> places_aside() const;
  /// Moves everything in the directory to `place`, which only root can enter. No program may use it.
  Result<void> set_aside(const std::string& place) const;
  /// The reverse, if `place` exists.
  Result<void> return_from_aside(const std::string& place) const;

  /// Leaves the directory empty, so that the node can mount there. No program may use it.
  Result<void> move_to_node() const;
  /// The reverse. Also moves files that were set aside in the data directory to DIR/.before-restore, and then
  /// removes the data directory. The node must have stopped.
  Result<void> move_back() const;

 private:
  Result<void> create_storage() const;
  Result<void> move_entries(const std::string& from, const std::string& to) const;

  const std::string path_;
  const std::string data_dir_;
  const std::string storage_;
};

/// Undoes --immutable-mount-point, if it can. Nothing may be mounted at `directory`.
void clear_immutable_flag(const std::string& directory);

}  // namespace sluice::host
