// Records the file operations below one directory, in order, as input for the power-loss model (disk.h).
//
// interpose.cc replaces open, write, sync, rename and related calls for all code in this program, including
// SQLite. Stores through a shared mapping make no call. The recorder detects them before each later operation
// by comparing the file with its known content in 512-byte blocks.
#pragma once

#include <sys/stat.h>
#include <sys/types.h>

#include <cstdint>
#include <functional>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <vector>

#include "base/bytes.h"

namespace sluice::powerloss {

enum class OpKind {
  write,
  truncate,
  sync,
  create,
  make_directory,
  unlink,
  remove_directory,
  rename,
  sync_directory,
  note,
  link,     ///< a further name of `file`
  symlink,  ///< `to_name` is its target
  attributes,
  sync_everything
};

struct Attributes {
  mode_t mode = 0;
  timespec modified{};
  std::string file_id{};  ///< the value of kFileIdAttribute, the only extended attribute in the model
};
inline constexpr const char* kFileIdAttribute = "user.sluice.id";
/// `st` belongs to `path`. The last component of `path` may be a descriptor's link in /proc.
Attributes attributes_of(const std::string& path, const struct stat& st);

/// One recorded operation. Inodes are numbered in order of appearance, and the root is 0.
struct Op {
  OpKind kind{};
  int file = -1;       ///< the affected inode; for a rename or removal, the inode that `name` refers to
  int directory = -1;  ///< the directory that contains `name`
  int to_directory = -1;
  std::string name;
  std::string to_name;
  std::uint64_t offset = 0;  ///< write offset, or the new size
  Bytes data;
  int note = -1;  ///< the number passed to note()
  Attributes attributes;
};

/// Only one recorder is active at a time. Thread-safe.
class Recorder {
 public:
  /// Returns the active recorder.
  static Recorder& instance();
  static void use(Recorder& recorder);

  /// Starts recording below `root`. The trace begins with operations that create and sync the existing files.
  void start(const std::string& root);
  std::vector<Op> stop();
  /// Like stop(), for use when a recorded thread was killed in the middle of an operation.
  std::vector<Op> abandon();
  /// Adds a marker to the trace. Returns false if recording has stopped, as during the node's shutdown.
  bool note(int number);
  std::size_t size();
  /// Detects stores through mappings only at syncs and at the end. This is faster but loses their order.
  void look_rarely() { rarely_ = true; }
  /// Also records modes and modification times. A write then takes its time from clock_gettime(), which a
  /// simulator controls, instead of the kernel's clock. Call before start().
  void record_attributes() { records_attributes_ = true; }
  /// Called after each operation that was recorded, with lock() held.
  void on_operation(std::function<void()> done) { done_ = std::move(done); }

  // The remaining methods are for interpose.cc. lock() makes a system call and its record atomic.
  std::recursive_mutex& lock() { return mutex_; }
  bool watches(const char* path) const;
  void opened(const char* path, int fd, bool created, bool truncated);
  void written(int fd, std::uint64_t offset, const void* data, std::size_t n);
  void truncated(int fd, std::uint64_t size);
  void before_sync(int fd);
  void synced(int fd);
  void made_directory(const char* path);
  /// Returns the inode at `path`. Call before the operation removes the name.
  int file_at(const char* path);
  void removed(const char* path, int file, bool directory);
  void renamed(const char* from, const char* to, int file);
  void linked(const char* path);
  void made_symlink(const char* path);
  void changed_attributes(const char* path);
  void changed_attributes_of(int fd);
  void synced_everything();
  void mapped(int fd);

 private:
  struct MappedFile {
    int fd = -1;
    Bytes known;
  };
  int number_of(dev_t device, ino_t inode, bool add);
  int number_of_fd(int fd, bool* directory = nullptr);
  int parent_of(const char* path, std::string& name);
  void scan_mappings();
  void look_often() {
    if (!rarely_) scan_mappings();
  }
  void compare_mapped(int file, MappedFile& mapping, std::size_t offset, ByteView now);
  void add_existing(const std::string& directory);
  void add(Op op);
  void add_attributes(const std::string& path, const struct stat& st);
  void touch(int fd);

  std::recursive_mutex mutex_;
  bool on_ = false;
  bool rarely_ = false;
  bool records_attributes_ = false;
  bool is_starting_ = false;
  std::function<void()> done_;
  std::string root_;
  std::vector<Op> ops_;
  std::map<std::pair<dev_t, ino_t>, int> numbers_;
  std::map<int, MappedFile> mapped_;
  std::map<int, bool> shared_memory_;  ///< -shm files, whose content is irrelevant after a power loss
};

/// Hook for syncs of descriptors in the mount (app_mount.cc). Returns true if it handled the call.
using AppSync = std::function<bool(int fd, int& result)>;
void set_app_sync(AppSync hook);
/// The same for pwrite and unlinkat. They return nullopt if they did not handle the call.
using AppWrite = std::function<std::optional<ssize_t>(int fd, const void* data, std::size_t n, off_t offset)>;
using AppUnlink = std::function<std::optional<int>(int directory, const char* name)>;
void set_app_changes(AppWrite write, AppUnlink unlink);
/// The underlying system calls.
ssize_t real_pwrite(int fd, const void* data, std::size_t n, off_t offset);
int real_open(const char* path, int flags, mode_t mode);
int real_sync(int fd, bool by_application);
/// Sets a hook that runs before each sync, to simulate disk latency.
void before_sync(std::function<void()> hook);
/// For mutation tests: omits the node's syncs of paths that end in `suffix` from the trace.
void forget_syncs(const std::string& suffix);
// While `allow` is false, eventfd writes are dropped. The capture tail then stays blocked, and captures run
// only when the test requests them. Defined in wakeups.cc.
void allow_wakeups(bool allow);

}  // namespace sluice::powerloss
