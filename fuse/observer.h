// The interface between the file system (fuse/ops/) and replication. Every operation that can change a
// database runs through an Observer: capture on the primary, the write guard on a replica.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>

#include "base/bytes.h"
#include "base/function_ref.h"
#include "base/thread_pool.h"
#include "fuse/lock_arbiter.h"
#include "fuse/side_file_observer.h"
#include "fuse/tree_observer.h"

namespace sluice::storage {
class PendingFile;
}  // namespace sluice::storage

namespace sluice::fuse {

/// The kind of a file, determined from its name and content.
enum class FileKind : std::uint8_t {
  directory,
  plain,          ///< an ordinary file, a symbolic link, a FIFO or a socket
  database,       ///< see DatabaseDetector; also an empty file once X-journal or X-wal appears beside it
  journal,        ///< X-journal beside a database X
  wal,            ///< X-wal beside a database X: passthrough
  shm,            ///< X-shm beside a database X: passthrough
  super_journal,  ///< X-mjHHHHHHHHH (SQLite's name for the journal of a multi-database transaction)
  virtual_file,   ///< .primary, .lag, X-pos
};

/// True for a database and for its journal, WAL and wal-index.
inline bool is_database_file(FileKind kind) {
  return kind == FileKind::database || kind == FileKind::journal || kind == FileKind::wal ||
         kind == FileKind::shm;
}

enum class OpKind {
  write,     ///< offset, data
  truncate,  ///< size (also growing)
  fsync,
  unlink,
  rename,  ///< path -> new_path, for files and directories; `file` is the source's kind
  create,  ///< a new file, or one that the opener may create
  open,    ///< see write_access
};

/// One operation. Paths are relative to the mount. `database` is the path of the database the file belongs to
/// (itself for a database; X for X-journal, X-wal, X-shm), empty for other kinds.
struct Op {
  OpKind kind{};
  FileKind file{};
  std::string_view path;
  std::string_view database;
  std::uint64_t offset = 0;
  ByteView data;
  std::uint64_t size = 0;
  std::string_view new_path;
  FileKind replaced_kind = FileKind::plain;
  bool replaces = false;         ///< rename: new_path existed
  bool database_in_use = false;  ///< unlink of a -wal: another client has its database open
  bool by_path = false;          ///< truncate: O_TRUNC or truncate(2), which SQLite never uses
  bool write_access = false;     ///< open, create: O_WRONLY or O_RDWR
  bool write_only = false;       ///< open, create: O_WRONLY, or other flags that rule out SQLite
  bool unlinked = false;         ///< the file has no name any more; path is its last one
  bool own = false;              ///< issued by this process through its own mount (MountAccess)
  bool parked = false;           ///< running on a pool thread, which may send requests to the mount
  bool by_last_writer = true;    ///< fsync of a database: OpenFile::last_writer of `handle`, if it is known
  /// Identifies the open file in write, fsync, opened() and released().
  std::uint64_t handle = 0;
  /// write, ftruncate: true once the mount has fenced the file (I11). The caller may hold a commit lock.
  std::function<bool()> is_fenced = [] { return false; };
};

/// True if this operation on a journal is the commit point of journal_mode DELETE, TRUNCATE or PERSIST.
bool ends_journal(const Op& op);

/// Thread-safe; called on FUSE worker threads and on disk-pool threads, never with a lock of the core held.
class Observer {
 public:
  virtual ~Observer() = default;

  /// Returns false if run() might wait for another FUSE request and so must not block a FUSE worker. The file
  /// system then calls run() on pool_for(op) and replies from there.
  virtual bool can_run_inline(const Op& op) = 0;

  /// Runs the operation, calling `perform` (the system call on the backing file) at most once. Both return 0
  /// or an errno. Called for write, truncate and unlink of a database, journal, wal, shm or super_journal;
  /// fsync of a database or wal; rename whose source or target is or becomes one of these or a directory; and
  /// create and open of these and of plain files, where `perform` does nothing and the result allows or
  /// denies the open.
  virtual int run(const Op& op, FunctionRef<int()> perform) = 0;

  /// Called after an open succeeds and after its last reference is dropped, possibly after close() returned.
  /// `op.file` is the current kind; a plain file may have become a database while open.
  virtual void opened(const Op& op) = 0;
  virtual void released(const Op& op) = 0;

  /// True if this node resizes -wal or -shm files directly in the backing tree, as a replica does. Otherwise
  /// the kernel may cache their attributes, because it sees every write, with or without passthrough.
  virtual bool changes_side_files() const { return true; }
  /// The pool for a run() that is not inline. nullptr: the disk pool, which must not wait for other nodes.
  virtual ThreadPool* pool_for(const Op& /*op*/) { return nullptr; }
  /// Used only if the mount serves locks. With nullptr, the mount delays no lock request.
  virtual LockArbiter* lock_arbiter() { return nullptr; }
  /// The content that the mount shows in place of the database's file, or nullptr. run() has stored the
  /// writes there instead of calling `perform`. Used only if the mount serves locks. Does not block.
  virtual std::shared_ptr<const storage::PendingFile> pending_file(std::string_view /*database*/) {
    return nullptr;
  }

  /// Call when `name` may be a database, before capture sees its writes. Returns true if its pages hold all
  /// of its bytes, so that they are about to be logged. Otherwise the file stays an ordinary one on the other
  /// nodes until SQLite commits to it (decision 0049).
  virtual bool adopt(const std::string& /*name*/) { return false; }

  // The role's further interfaces. The defaults replicate nothing, and allow everything.
  virtual TreeObserver& tree() { return unobserved_; }
  virtual FileObserver& files() { return unobserved_; }
  virtual SideFileObserver& side_files() { return unobserved_; }

 private:
  struct Unobserved final : TreeObserver, FileObserver, SideFileObserver {
  } unobserved_;
};

/// Contents of the virtual files. Thread-safe; only position() may block.
class VirtualFiles {
 public:
  virtual ~VirtualFiles() = default;
  /// ".primary": "host\n", or empty (no such file) if this node is the primary or no primary is known.
  virtual std::string primary() = 0;
  /// ".lag": 11 bytes, "%+010d\n" milliseconds; 0 on the primary, 2147483647 if never synchronised.
  virtual std::string lag() = 0;
  /// "X-pos": 34 bytes, "TXID/checksum\n", or empty if there is no such database. Captures pending commits
  /// first, so it is called on the disk pool.
  virtual std::string position(std::string_view database) = 0;
};

}  // namespace sluice::fuse
