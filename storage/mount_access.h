// Access to database files, either through the node's own mount (where SQLite's locks are) or directly in the
// backing tree. fuse/ implements it; tests use one plain directory for both.
#pragma once

#include <sys/stat.h>

#include <cstdint>
#include <string>

#include "base/descriptor_store.h"
#include "base/errors.h"
#include "base/fd.h"
#include "base/function_ref.h"

namespace sluice::storage {

class BackingGuard;

enum class FileUse { closed, open, unknown };

/// Paths are relative to the mount ("tenants/42.db"). Thread-safe. All calls except open_backing() may issue
/// FUSE requests, so never make them from a FUSE handler or with a commit lock held.
class MountAccess {
 public:
  virtual ~MountAccess() = default;
  /// open(2) through the mount, with rights that clients do not have (a replica's files are read-only for
  /// them). O_CLOEXEC is added. The error has the errno ENOTCONN if the mount has been unmounted or aborted.
  virtual Result<UniqueFd> open(const std::string& path, int flags, unsigned mode = 0644) = 0;
  /// Like open() of an existing file, but does not wait for a client that has locked one of its directories.
  /// Watchers of those directories get no events for the descriptor.
  virtual Result<UniqueFd> open_directly(const std::string& path, int flags) { return open(path, flags); }
  /// The same in every mode of the mount, for a thread that is serving a client's request.
  virtual Result<UniqueFd> open_for_request(const std::string& path, int flags) { return open(path, flags); }
  /// The mount's root, for the functions of base/confined.h. They then act as a client does.
  virtual Result<UniqueFd> open_root() { return make_error(Errc::unsupported, "this mount has no root"); }
  /// True if SQLite's locks are on the backing files (decision 0023). Otherwise they are on the mount's
  /// files.
  virtual bool serves_locks() const { return false; }
  /// Opens `path` in the place where its locks are, only to take or test them.
  Result<UniqueFd> open_for_locks(const std::string& path, int flags) {
    return serves_locks() ? open_backing(path, flags) : open(path, flags);
  }
  /// open(2) in the backing tree.
  virtual Result<UniqueFd> open_backing(const std::string& path, int flags, unsigned mode = 0644) = 0;
  /// ftruncate(2) of a descriptor from open(): the only way to change the size of a file that clients have
  /// open.
  virtual Result<void> truncate(int mount_fd, std::uint64_t size) = 0;
  /// Synchronously drops the kernel's cached attributes and bytes [offset, offset + length) of a file that is
  /// not passthrough. Length 0 means to the end. Does nothing if the kernel has not looked the file up.
  virtual void invalidate(const std::string& path, std::uint64_t offset, std::uint64_t length) = 0;
  /// Runs `change`, which unlinks, renames or replaces `path` in the backing tree. Clients that have the file
  /// open keep it, even across a hot restart. Returns the result of `change`, or an error if the open file
  /// cannot be preserved.
  virtual Result<void> displace(const std::string& /*path*/, FunctionRef<Result<void>()> change) {
    return change();  // in a plain directory, open files survive anyway
  }
  /// Call inside displace() of `to`, after its change has renamed the ordinary file `from` to `to`.
  virtual void moved(const std::string& /*from*/, const std::string& /*to*/) {}
  /// Call before giving the ordinary file `path` another name in the backing tree.
  virtual void share(const std::string& /*path*/) {}
  /// Call after an ordinary file has appeared, changed or disappeared. Raises an inotify event later.
  virtual void file_changed(const std::string& /*path*/) {}
  /// Makes the kernel raise IN_MODIFY for the file or directory `path`, and changes nothing.
  virtual Result<void> touch(const std::string& /*path*/) { return {}; }
  /// Runs `change`, which removes or replaces the database `name` in the backing tree, and makes the
  /// connections to it fail (I11). New opens wait for `change`, so it must not call invalidate_entry() while
  /// the old database file still has its name.
  virtual Result<void> supersede(const std::string& /*name*/, FunctionRef<Result<void>()> change) {
    return change();
  }
  /// Call after a database got the unused name `name` without supersede(). Makes the connections fail whose
  /// empty file had that name.
  virtual void fence_empty_predecessors(const std::string& /*name*/) {}
  /// Runs `change`, which writes the database `name` under EXCLUSIVE, and makes the connections in rollback
  /// mode drop their caches afterwards (storage/sqlite/change_counter.h). Returns the result of `change`.
  virtual Result<void> advance_change_counter(const std::string& /*name*/,
                                              FunctionRef<Result<void>()> change) {
    return change();
  }
  /// True if every client that has the database `name` or a side file open could open it in the same way now.
  /// The owner in `former`, if set, may have an O_PATH descriptor, and must be able to search its
  /// directories.
  virtual bool clients_have_rights(const std::string& /*name*/, const struct stat* /*former*/) {
    return true;
  }
  /// Declares that the open file `name` is a database, although it may have been empty when clients opened
  /// it.
  virtual void mark_database(const std::string& /*name*/) {}
  /// Drops the cached directory entry (even a negative one) after a direct change to the backing tree.
  virtual void invalidate_entry(const std::string& path) = 0;
  /// The same after displace(). A node of the file that has the name now stays: a client may just have found
  /// it after ESTALE, and the kernel repeats a call only once.
  virtual void invalidate_displaced(const std::string& path) { invalidate_entry(path); }
  /// The same for a new directory. It leaves the entry alone if the kernel cannot have cached the name: a
  /// deferred invalidation would follow the reply to a forwarded MKDIR, and break getcwd() in the directory.
  virtual void directory_created(const std::string& path) { invalidate_entry(path); }
  /// Invalidates the entry of an existing directory if it is stale; invalidating a valid one would break
  /// getcwd() there. Looks up no name through the mount, where a forwarded request may be waiting for the
  /// caller.
  virtual void directory_found(const std::string& /*path*/) {}
  /// Whether any process, including this one, has `path` open through the mount. A file can count as open
  /// briefly after close(2). Issues no FUSE request, and may be called with a commit lock held.
  virtual FileUse file_use(const std::string& /*path*/) const { return FileUse::unknown; }
  /// True if another process may have `path` open through the mount. The same rules apply.
  virtual bool has_clients(const std::string& /*path*/) const { return true; }
  /// True if another process is known to have `path` open for reading and writing.
  virtual bool has_writers(const std::string& /*path*/) const { return false; }
  /// The same for writing, with or without reading.
  virtual bool is_being_written(const std::string& /*path*/) const { return false; }
  /// True if the mount shows a PendingFile in place of the database file `name`. Issues no FUSE request.
  virtual bool shows_pending_file(const std::string& /*name*/) const { return false; }
  /// The store that keeps descriptors from open(), and their locks, across a hot restart; or nullptr.
  virtual DescriptorStore* descriptors() { return nullptr; }
  /// The guard of the backing files, or nullptr.
  virtual BackingGuard* guard() { return nullptr; }
  /// Absolute path of `path` in the backing tree.
  virtual std::string backing_path(const std::string& path) const = 0;
  /// True if -wal and -shm use FUSE passthrough, so clients map the page cache of the backing files.
  /// Otherwise they map the mount's page cache, and only I/O on descriptors from open() is coherent with it.
  /// Never map those descriptors: a process that maps a mount that it serves cannot be killed.
  virtual bool passthrough() const = 0;
  /// True if a descriptor from open_for_locks() with the inode number `shown` refers to `inode` in the
  /// backing tree.
  virtual bool is_same_file(std::uint64_t shown, std::uint64_t inode) const { return shown == inode; }
};

/// Takes an open file description lock (F_OFD_SETLK), which conflicts with SQLite's POSIX locks on the same
/// inode. `type` is F_RDLCK, F_WRLCK or F_UNLCK. Errc::busy on a conflict. ofd_lock_wait() retries for up to
/// `deadline_ms` milliseconds.
Result<void> ofd_lock(int fd, short type, std::uint64_t start, std::uint64_t length);
Result<void> ofd_lock_wait(int fd, short type, std::uint64_t start, std::uint64_t length, int deadline_ms);
/// Like ofd_lock_wait(), but the kernel wakes it at each release. Polling can miss them all if a client takes
/// the lock again at once.
Result<void> ofd_lock_at_release(int fd, short type, std::uint64_t start, std::uint64_t length, int wait_ms);
/// True if another owner holds any lock on the range. Uses F_OFD_GETLK; issues no FUSE request.
Result<bool> ofd_is_locked(int fd, std::uint64_t start, std::uint64_t length);
/// True if another owner holds a write lock on SQLite's PENDING byte or RESERVED byte of the database file at
/// the absolute `path`. For a mount that serves locks. False if the file cannot be opened.
bool has_pending_lock(const std::string& path);
bool has_reserved_lock(const std::string& path);
/// The same for the WRITE lock in the database's -shm.
bool has_wal_write_lock(const std::string& path);
/// Process ids that hold conflicting locks on the file's range (from /proc/locks), for messages.
std::string lock_holders(int fd, std::uint64_t start, std::uint64_t length);

}  // namespace sluice::storage
