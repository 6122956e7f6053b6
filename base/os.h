// File operations behind an interface, so that tests can fail, record and replay them. Everything Sluice
// itself keeps on disk (change log, page checksums, recovery) goes through here.
#pragma once

#include <sys/types.h>

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "base/bytes.h"
#include "base/confined.h"
#include "base/errors.h"
#include "base/fd.h"

namespace sluice {

/// An open file. Reads and writes at explicit offsets are thread-safe, as the system calls are.
class File {
 public:
  virtual ~File() = default;
  /// Fills as much of `out` as the file has; the number of bytes read is short only at the end of the file.
  virtual Result<std::size_t> read_at(std::uint64_t offset, ByteSpan out) const = 0;
  /// Writes all of `data`. After a failure, part of it may have been written.
  virtual Result<void> write_at(std::uint64_t offset, ByteView data) = 0;
  /// fdatasync. After a failure the state of the dirty pages is unknown, even if a retry succeeds.
  virtual Result<void> sync_data() = 0;
  /// Optional hints for a byte range (length 0: to the end of the file). The first starts writeback without
  /// waiting; the second lets the kernel evict clean pages.
  virtual void start_writeback(std::uint64_t /*offset*/, std::uint64_t /*length*/) {}
  virtual void forget_cached(std::uint64_t /*offset*/, std::uint64_t /*length*/) {}
  virtual Result<void> truncate(std::uint64_t size) = 0;
  virtual Result<std::uint64_t> size() const = 0;
  /// Shared mapping of [0, length), read-write if the file is open for writing.
  virtual Result<Mapping> map_shared(std::size_t length) = 0;
  /// Marks the file as unsynced after a write through a mapping (see real_file_system()).
  virtual void changed_through_mapping() {}
  /// The descriptor, for locks and fstat only. Pins it open for the lifetime of the File.
  virtual int fd() const = 0;
  virtual const std::string& path() const = 0;
};

struct OpenMode {
  bool write = false;
  bool create = false;     ///< create if missing (0644)
  bool exclusive = false;  ///< with create: fail if it exists
};

struct DirEntry {
  std::string name;
  bool is_directory = false;
};

/// Thread-safe.
class FileSystem {
 public:
  virtual ~FileSystem() = default;
  /// `path` in the form that the functions of base/confined.h take. Valid as long as this object.
  virtual confined::Path locate(const std::string& path) const = 0;
  virtual Result<std::unique_ptr<File>> open(const std::string& path, OpenMode mode) = 0;
  virtual Result<void> rename(const std::string& from, const std::string& to) = 0;
  virtual Result<void> unlink(const std::string& path) = 0;
  virtual Result<void> remove_directory(const std::string& path) = 0;
  virtual Result<bool> exists(const std::string& path) = 0;
  /// mkdir -p
  virtual Result<void> make_directories(const std::string& path) = 0;
  /// Entries without "." and "..", in no order.
  virtual Result<std::vector<DirEntry>> list(const std::string& path) = 0;
  /// fsync of the directory: makes creations, renames and removals in it durable.
  virtual Result<void> sync_directory(const std::string& path) = 0;
  /// syncfs of the file system that contains `path`. On Errc::unsupported, the caller must sync each file.
  virtual Result<void> sync_everything(const std::string& path) {
    return make_error(Errc::unsupported, "sync of the whole file system of " + path);
  }
};

/// The operating system's file system; never destroyed. Its files share a bounded pool of descriptors. An
/// idle file is closed and reopened by path on its next use, which fails with Errc::not_found if the file was
/// removed or replaced meanwhile. The pool never closes a file that has unsynced changes (a writeback error
/// would be lost), is already unlinked, or was pinned by fd().
///
/// It follows symbolic links, so it is only for paths that the operator chose.
FileSystem& real_file_system();
/// Like real_file_system(), but resolves each path beneath a descriptor of `directory` without following
/// links (I12), and opens only regular files. Paths must start with `directory`; the one exception is a sync
/// of its parent. The result must outlive the use of its files.
Result<std::unique_ptr<FileSystem>> file_system_beneath(const std::string& directory);
/// realpath(3)
Result<std::string> canonical_path(const std::string& path);
/// Sets the size of that pool. The default is a quarter of RLIMIT_NOFILE, at most 1024.
void set_open_file_limit(std::size_t limit);
std::size_t open_file_count();

/// The whole file; Errc::too_large over `limit_bytes`.
Result<Bytes> read_file(FileSystem& fs, const std::string& path, std::uint64_t limit_bytes);
/// Replaces `path` so that after a crash it has the old or the new content: temporary file, fdatasync,
/// rename, directory sync.
Result<void> write_file_atomically(FileSystem& fs, const std::string& path, ByteView data);
/// Part of `path` before its last '/', or "." / "/".
std::string parent_directory(const std::string& path);
/// True if `path` is a regular file.
Result<bool> file_exists(FileSystem& fs, const std::string& path);
/// Succeeds without effect if `path` is missing or a directory.
Result<void> unlink_if_exists(FileSystem& fs, const std::string& path);

// Operations on descriptors that no FileSystem opened. `what` names the file in error messages.

/// pread and pwrite that retry short transfers. Return 0 or an errno; `done` receives the byte count.
int read_all(int fd, std::uint64_t offset, ByteSpan out, std::size_t& done);
int write_all(int fd, std::uint64_t offset, ByteView data, std::size_t& done);
/// Fills `out`. Errc::corrupt if the file ends first.
Result<void> read_full(int fd, std::uint64_t offset, ByteSpan out, const std::string& what);
Result<void> write_full(int fd, std::uint64_t offset, ByteView data, const std::string& what);
Result<std::uint64_t> file_size(int fd, const std::string& what);
Result<void> sync_data(int fd, const std::string& what);
/// Reserves disk space without changing the file size. Does nothing if the file system lacks fallocate.
Result<void> allocate(int fd, std::uint64_t offset, std::uint64_t length, const std::string& what);
/// Copies the owner and the permissions (limited by `mode_mask`) from the path `model`, as SQLite does for a
/// database's auxiliary files (findCreateFileMode).
void inherit_owner(int fd, const std::string& model, unsigned mode_mask);

}  // namespace sluice
