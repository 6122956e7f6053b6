// DATA/manifest: a complete update followed by the later changes.
#pragma once

#include "base/os.h"
#include "storage/manifest/manifest.h"

namespace sluice::storage {

/// Thread-safe.
class ManifestFile {
 public:
  ManifestFile(FileSystem& fs, std::string path) : fs_(fs), path_(std::move(path)) {}

  Manifest& manifest() { return manifest_; }
  /// Reads the file up to its first damaged update. A missing file gives an empty manifest.
  Result<void> load() EXCLUDES(mutex_);
  /// Writes the unsaved changes, so that they survive the process. The primary can always supply the
  /// manifest again, so a failure is only logged, and the next call rewrites the file.
  void save() EXCLUDES(mutex_);
  /// Like save(), but durable, and also returns the failure. Does no I/O if nothing has changed.
  Result<void> sync() EXCLUDES(mutex_);
  /// Durably adds `entries` to the file only, so that the next start finds them even if the manifest never
  /// gets them. The caller holds the tree mutex of a manifest that is not empty. A failure is only logged.
  void write_ahead(ManifestEntries entries) EXCLUDES(mutex_);

 private:
  enum class State { synced, unsynced, failed };

  Result<void> write_changes() REQUIRES(mutex_);
  Result<void> append(ByteView encoded) REQUIRES(mutex_);
  Result<void> sync_changes() REQUIRES(mutex_);
  void note(const Result<void>& outcome) REQUIRES(mutex_);

  FileSystem& fs_;
  const std::string path_;
  Manifest manifest_;
  Mutex mutex_;
  State state_ GUARDED_BY(mutex_) = State::synced;
  std::unique_ptr<File> file_ GUARDED_BY(mutex_);  ///< open unless saved_ is 0
  Manifest::Cursor saved_ GUARDED_BY(mutex_) = 0;
  std::uint64_t size_bytes_ GUARDED_BY(mutex_) = 0;
  std::uint64_t first_update_bytes_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice::storage
