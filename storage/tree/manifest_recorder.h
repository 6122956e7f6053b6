// Keeps the manifest in step with a primary's backing tree.
#pragma once

#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest.h"
#include "storage/tree/placement.h"

namespace sluice::storage {

/// Which of the files that programs have open for writing a publication includes.
enum class OpenFileRule {
  all,
  unless_rewritten,   ///< none while one of them is being rewritten, because they may be half saved;
                      ///< and no complete copy of a database, which is about to become one
  unless_half_saved,  ///< all but those that are being rewritten when their version would be taken
};

/// Each call reads the current state of the tree, so calls may be repeated or reordered. An unreadable path
/// is logged and keeps its entries. Thread-safe; sends no request to the mount.
class ManifestRecorder {
 public:
  ManifestRecorder(Store& store, Epoch epoch) : store_(store), epoch_(epoch) {}

  /// Call after `path` was created, removed or replaced. Includes everything below it; "" is the whole tree.
  void record_subtree(const std::string& path) const { record({path}, Depth::subtree); }
  /// The same for several paths, in one update.
  void record_subtrees(const std::vector<std::string>& paths) const { record(paths, Depth::subtree); }
  /// The same after a rename. It records that of a directory as one DirectoryMove, if it can.
  void record_move(const std::string& from, const std::string& to) const;
  /// Call after the owner, the mode or an extended attribute of `path` changed.
  void record_attributes(const std::string& path) const { record({path}, Depth::entry); }
  /// Call before a change set can be sent. Does no I/O unless it created or deleted the database.
  void record_database(const Database& database) const;
  /// Lists the renames in one update, and sets their sequence number. Call before their logs change (I17).
  void record_renames(Renames renames) const;
  /// Publishes the present content of `file` and of all other changed files (I18), and blocks while they are
  /// hashed. `placement` is for a file in Place::replaced. Returns the published version for
  /// FileEvent::confirmed, or an empty View if there was nothing to publish.
  Result<FileTable::View> publish(const FilePtr& file, bool is_open, const Placement& placement,
                                  OpenFileRule rule = OpenFileRule::all) const;
  /// Publishes every write that has ended before the call (I18). It leaves out a file that cannot be read, or
  /// that has no name. The caller may hold a commit lock.
  void publish_all(const MountAccess& access, OpenFileRule rule = OpenFileRule::all) const;
  /// Makes `content` the next version of the file with the id of `version`, under all of its names.
  /// Errc::not_found if the file has been removed. Unless `base_tag` is 0, Errc::position if the file no
  /// longer has the bytes of that version. Must not run on a FUSE worker.
  Result<void> replace(const FileVersion& version, const ContentPtr& content, const Placement& placement,
                       std::uint64_t base_tag) const;
  /// Call before change sets are sent. After a power failure, only the manifest shows that a missing file had
  /// existed, and must not be replicated as a deletion. Does no I/O unless the manifest has changed.
  void sync() const;

 private:
  enum class Depth { entry, subtree };

  void record(const std::vector<std::string>& paths, Depth depth) const;
  Result<FileTable::View> publish_with_others(const FilePtr& own, bool is_open, const MountAccess* access,
                                              OpenFileRule rule = OpenFileRule::all) const;
  Result<FileTable::View> take_version(const FilePtr& file, bool is_open,
                                       FunctionRef<bool(const std::string&)> holds_back) const;
  void record_names(const std::vector<FilePtr>& files) const;
  bool record_directory_move(const DirectoryMove& move) const;
  void record_locked(const std::vector<std::string>& paths, Depth depth) const;
  void add_entries(std::string path, Depth depth, ManifestEntries& entries) const;
  void number_files(ManifestEntries& entries, std::uint64_t sequence) const;
  ManifestEntry describe_ordinary_file(const std::string& path, ManifestEntry entry) const;
  void scan(const std::string& path, Depth depth, ManifestEntries& found) const;
  Result<ManifestEntry> describe(const std::string& path) const;

  Store& store_;
  const Epoch epoch_;
};

}  // namespace sluice::storage
