// A FileSystem that counts operations, injects errors and simulates power loss. It skips real syncs for
// speed.
//
// Fault model: a failed operation has no effect, except that a failed write stores its first half. After
// power_loss(), each file written through this object has its content as of the last sync_data(), plus any
// subset of the 512-byte pieces of later writes. Later truncations may or may not survive. Creations, renames
// and removals always survive, as on a journaling file system that orders metadata. Stores through mappings
// are not tracked.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <random>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "base/os.h"

namespace sluice::test {

enum class FileOp {
  open,
  read,
  write,
  sync,
  truncate,
  map,
  rename,
  unlink,
  remove_directory,
  make_directories,
  list,
  sync_directory
};

class FaultFileSystem final : public FileSystem {
 public:
  explicit FaultFileSystem(FileSystem& base = real_file_system()) : base_(base) {}

  /// Fails the `n`-th next operation of kind `op` (counting from 1) with `err`, and all later ones if
  /// `forever`.
  void fail(FileOp op, int n, int err, bool forever = false) EXCLUDES(mutex_);
  /// Fails the `n`-th modifying operation (write, sync, truncate, rename, unlink, sync_directory or creating
  /// open) and all later ones with EIO.
  void fail_changes_from(int n) EXCLUDES(mutex_);
  void heal() EXCLUDES(mutex_);
  /// Called before each sync_data, without a lock: lets a test act while a sync is under way.
  void on_sync(std::function<void()> hook) EXCLUDES(mutex_);
  /// Sets a hook that runs, without a lock, before each modifying operation. These are the possible crash
  /// points.
  void on_change(std::function<void()> hook) EXCLUDES(mutex_);

  int count(FileOp op) const EXCLUDES(mutex_);
  int changes() const EXCLUDES(mutex_);

  /// Rewrites the files behind every File of this object. Open Files must no longer be used.
  void power_loss(std::mt19937_64& random) EXCLUDES(mutex_);

  confined::Path locate(const std::string& path) const override { return base_.locate(path); }
  Result<std::unique_ptr<File>> open(const std::string& path, OpenMode mode) override;
  Result<void> rename(const std::string& from, const std::string& to) override;
  Result<void> unlink(const std::string& path) override;
  Result<void> remove_directory(const std::string& path) override;
  Result<bool> exists(const std::string& path) override;
  Result<void> make_directories(const std::string& path) override;
  Result<std::vector<DirEntry>> list(const std::string& path) override;
  Result<void> sync_directory(const std::string& path) override;

 private:
  friend class FaultFile;
  /// A file's synced content and its later changes.
  struct Volatile {
    Bytes synced;
    struct Change {
      bool truncate = false;
      std::uint64_t offset = 0;  ///< of the write, or the new size
      Bytes data;
    };
    std::vector<Change> changes;
  };
  struct Fault {
    FileOp op;
    int at;
    int err;
    bool forever;
  };

  /// Counts the operation and returns the error to inject, if any.
  Result<void> enter(FileOp op, const std::string& path, bool changes_something) EXCLUDES(mutex_);
  std::shared_ptr<Volatile> track(const std::string& path) EXCLUDES(mutex_);

  FileSystem& base_;
  mutable Mutex mutex_;
  std::map<FileOp, int> counts_ GUARDED_BY(mutex_);
  int changes_ GUARDED_BY(mutex_) = 0;
  int fail_changes_at_ GUARDED_BY(mutex_) = 0;
  std::vector<Fault> faults_ GUARDED_BY(mutex_);
  std::function<void()> on_sync_ GUARDED_BY(mutex_);
  std::function<void()> on_change_ GUARDED_BY(mutex_);
  std::map<std::string, std::shared_ptr<Volatile>> volatile_ GUARDED_BY(mutex_);
};

}  // namespace sluice::test
