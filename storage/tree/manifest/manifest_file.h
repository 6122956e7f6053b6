// DATA/manifest: a complete update followed by the later changes.
//
// I5: a sync of the manifest first syncs the content of the ordinary files that it lists. It then appends an
// empty update, so that the next process knows which files the previous one had not synced.
#pragma once

#include <set>

#include "base/os.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::storage {

/// Thread-safe.
class ManifestFile {
 public:
  /// `sync_files` makes every version durable that has been listed before the call.
  ManifestFile(FileSystem& fs, std::string path, std::function<Result<void>()> sync_files)
      : fs_(fs), path_(std::move(path)), sync_files_(std::move(sync_files)) {}

  Manifest& manifest() { return manifest_; }
  /// Reads the file up to its first damaged update. A missing file gives an empty manifest.
  Result<void> load() EXCLUDES(mutex_);
  /// The ordinary files that load() has found listed after the last sync.
  const std::set<std::string>& unsynced_at_load() const { return unsynced_at_load_; }
  /// Writes the unsaved changes, so that they survive the process. The primary can always supply the
  /// manifest again, so a failure is only logged, and the next call rewrites the file.
  void save() EXCLUDES(mutex_);
  /// Like save(), but makes the changes and their files durable, and also returns the failure. Does no I/O if
  /// nothing has changed.
  Result<void> sync() EXCLUDES(mutex_);
  /// Durably adds `entries` to the file only, so that the next start finds them even if the manifest never
  /// gets them. The caller holds the tree mutex of a manifest that is not empty. A failure is only logged.
  void write_ahead(ManifestEntries entries) EXCLUDES(mutex_);

 private:
  enum class State { synced, unsynced, failed };

  Result<void> write_changes() REQUIRES(mutex_);
  Result<void> append(const ManifestUpdate& update) REQUIRES(mutex_);
  Result<void> sync_changes() REQUIRES(mutex_);
  void note(const Result<void>& outcome) REQUIRES(mutex_);

  FileSystem& fs_;
  const std::string path_;
  const std::function<Result<void>()> sync_files_;
  Manifest manifest_;
  std::set<std::string> unsynced_at_load_;
  Mutex mutex_{"ManifestFile"};
  State state_ GUARDED_BY(mutex_) = State::synced;
  std::unique_ptr<File> file_ GUARDED_BY(mutex_);  ///< open unless saved_ is 0
  Manifest::Cursor saved_ GUARDED_BY(mutex_) = 0;
  ManifestVersion saved_version_ GUARDED_BY(mutex_);
  std::uint64_t size_bytes_ GUARDED_BY(mutex_) = 0;
  std::uint64_t first_update_bytes_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice::storage
