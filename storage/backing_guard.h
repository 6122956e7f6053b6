// I23: only the node changes a database's backing file.
//
// The clients' locks are on the mount's files, and the kernel caches their pages. A SQLite that opened the
// backing file would take itself for the only connection. It would checkpoint the WAL and reset the
// wal-index, and the clients would then build their commits on the cached, older pages.
//
// The guard therefore holds a write lock on one byte of the range that SQLite locks before it reads. Programs
// that ignore locks cannot be kept out, but they change the file's size or time.
#pragma once

#include <fcntl.h>
#include <sys/stat.h>

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/descriptor_store.h"
#include "base/mutex.h"
#include "base/os.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage {

/// The end of SQLite's SHARED range, which only guards lock. A guard takes any free byte of it, so the guard
/// of a process that is still exiting is no obstacle.
inline constexpr std::uint64_t kGuardBytes = 64;
inline constexpr std::uint64_t kGuardFirst = sqlite::kSharedFirst + sqlite::kSharedSize - kGuardBytes;
/// The node locks and tests this much of the SHARED range.
inline constexpr std::uint64_t kUnguardedSharedSize = kGuardFirst - sqlite::kSharedFirst;

/// Returns the parts of `lock` below and above the guards' bytes, in that order. `lock` is from SEEK_SET.
std::vector<struct flock> around_guard_bytes(const struct flock& lock);

/// Thread-safe. Names are relative to the mount. Does nothing until start().
class BackingGuard {
 public:
  BackingGuard(FileSystem& fs, std::string tree) : fs_(fs), tree_(std::move(tree)) {}

  /// `descriptors` keeps the locks during a hot restart, and may be nullptr.
  void start(DescriptorStore* descriptors) EXCLUDES(mutex_);
  /// Locks the file that has this name now, instead of its former one. Does nothing without such a file.
  /// Errc::in_use while an outside SQLite has locked it.
  Result<void> hold(const std::string& name) EXCLUDES(mutex_);
  /// Fails as hold() would if another program has locked the file, but keeps no lock.
  Result<void> probe(const std::string& name) const;
  /// Call when no database has this name any more. A removed file keeps its space until then.
  void release(const std::string& name) EXCLUDES(mutex_);

  enum class Finding {
    untouched,
    written,   ///< its size or time has changed outside an OwnWrite, so its content needs a comparison
    replaced,  ///< the name no longer leads to the held file
  };
  Finding examine(const std::string& name) EXCLUDES(mutex_);
  bool is_suspect(const std::string& name) { return examine(name) != Finding::untouched; }
  /// Tests for Finding::written through a descriptor of the file.
  bool is_written(int fd) EXCLUDES(mutex_);
  /// Makes examine() report Finding::written, for a change before hold().
  void suspect(const std::string& name) EXCLUDES(mutex_);
  /// Call when a comparison after examine() has found the right content.
  void clear_suspicion(const std::string& name) EXCLUDES(mutex_);

  /// Encloses a change of the backing file `fd` by the node. A change without it only costs a comparison.
  class OwnWrite {
   public:
    /// `guard` may be nullptr.
    OwnWrite(BackingGuard* guard, int fd);
    ~OwnWrite();
    OwnWrite(const OwnWrite&) = delete;
    OwnWrite& operator=(const OwnWrite&) = delete;

   private:
    BackingGuard* guard_ = nullptr;  ///< nullptr if the file is not held
    const int fd_;
    ino_t inode_ = 0;
    std::uint64_t serial_ = 0;
  };

 private:
  struct Stamp {
    off_t size = 0;
    std::int64_t seconds = 0;
    std::int64_t nanoseconds = 0;
    static Stamp of(const struct stat& st) { return {st.st_size, st.st_mtim.tv_sec, st.st_mtim.tv_nsec}; }
    bool operator==(const Stamp&) const = default;
  };
  struct Held {
    std::string name;
    ino_t inode = 0;
    std::uint64_t serial = 0;
    // One of these keeps the lock's open file description.
    Mapping mapping{};
    UniqueFd file{};
    bool is_stored = false;   ///< in descriptors_
    Stamp stamp{};            ///< as it was last seen
    bool is_written = false;  ///< by another program
    unsigned own_writes = 0;  ///< in progress
  };

  Result<Held> lock(UniqueFd file, const std::string& name, ino_t inode) REQUIRES(mutex_);
  /// Destroy the result without the mutex, because freeing a removed file can take long.
  std::optional<Held> take(const std::string& name) REQUIRES(mutex_);
  /// Returns the entry of the open file after compare(), or nullptr.
  Held* find(int fd) REQUIRES(mutex_);
  /// The caller has read `st` under the mutex, so no OwnWrite has begun or ended since.
  static void compare(Held& held, const struct stat& st);

  FileSystem& fs_;
  const std::string tree_;
  Mutex mutex_{"BackingGuard"};
  bool is_started_ GUARDED_BY(mutex_) = false;
  DescriptorStore* descriptors_ GUARDED_BY(mutex_) = nullptr;
  std::size_t spare_descriptors_ GUARDED_BY(mutex_) = 0;  ///< that descriptors_ may still get
  std::uint64_t serial_ GUARDED_BY(mutex_) = 0;
  std::map<ino_t, Held> held_ GUARDED_BY(mutex_);
  std::map<std::string, ino_t> inodes_ GUARDED_BY(mutex_);  ///< by Held::name
};

}  // namespace sluice::storage
