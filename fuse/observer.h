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

namespace sluice::storage {
class PendingFile;
class TrackedFile;
}  // namespace sluice::storage

namespace sluice::fuse {

class TreeQuorum;

/// The kind of a file, determined from its name and content.
enum class FileKind {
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
  bool write_only = false;       ///< open, create: O_WRONLY (cp, dd: never SQLite)
  bool unlinked = false;         ///< the file has no name any more; path is its last one
  bool own = false;              ///< issued by this process through its own mount (MountAccess)
  bool parked = false;           ///< running on a pool thread, which may send requests to the mount
  bool by_last_writer = true;    ///< fsync of a database: OpenFile::last_writer of `handle`, if it is known
  /// Identifies the open file in write, fsync, opened() and released().
  std::uint64_t handle = 0;
  /// write, ftruncate: true once the mount has fenced the file (I11). The caller may hold a commit lock.
  std::function<bool()> is_fenced = [] { return false; };
};

/// The occasion on which an ordinary file's content is published (decision 0030).
enum class Publication {
  periodic,  ///< a program still has it open, and nothing waits for the quorum
  paced,     ///< a program has written much, and waits until the quorum has all files
  closed,    ///< also for a rename. The caller waits for the quorum if each call does (TreeQuorum::Waits)
  synced,  ///< the caller waits until this disk and the quorum have all files, even if this one is unchanged
};
inline bool is_open(Publication occasion) {
  return occasion == Publication::periodic || occasion == Publication::paced;
}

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
  /// Called after the mount has fenced the connections to `database` (I11), before new ones can open it. Its
  /// -shm is no longer in use, and its -wal and -journal may have been removed.
  virtual void disconnected(std::string_view /*database*/) {}

  /// Makes the node responsible for the checkpoint of the database's WAL, also after a restart. Call it
  /// before the connections that would checkpoint it are fenced.
  virtual void take_over_wal(std::string_view /*database*/) {}
  /// True if the node is responsible for a WAL that has frames. Does not block.
  virtual bool owes_checkpoint(std::string_view /*database*/) { return false; }
  /// Copies the commits of such a WAL into the database's file, so that the WAL can be removed. Returns 0 or
  /// an errno; EBUSY while the WAL is open. Blocks on the disk.
  virtual int checkpoint(std::string_view /*database*/) { return 0; }
  /// Empties the WALs that the node added to databases whose deletion has expired. Blocks on the disk.
  virtual void discard_expired_wals() {}

  enum class TreeAccess {
    writable,   ///< clients change names and ordinary files here
    ending,     ///< the primary is stepping down, and its successor would miss a change
    read_only,  ///< a replica; only write forwarding changes them
  };
  virtual TreeAccess tree_access() const { return TreeAccess::writable; }
  /// Publishes the content of an ordinary file. `fd` is a descriptor of it, or -1. Blocks, and does not run
  /// on a FUSE worker. Returns 0 or an errno; ENOTCONN means that no primary can take the file now.
  virtual int publish(const std::shared_ptr<storage::TrackedFile>& /*file*/, int /*fd*/, Publication) {
    return 0;
  }
  /// False if a close need not wait for the publication, because no application runs on another node.
  virtual bool publishes_at_close() const { return true; }
  /// Counts the commits that have published all files, and that wait for them as far as anything does.
  virtual std::uint64_t file_commits() const { return 0; }
  /// True if the fsync of a directory must call sync_tree(). Does not block.
  virtual bool has_unsynced_tree() const { return false; }
  /// Publishes all files, and waits until this disk and the quorum of `path` have the whole tree. Like
  /// publish().
  virtual int sync_tree(const std::string& /*path*/) { return 0; }
  /// False if no further file, directory or symbolic link can be replicated.
  virtual bool has_space_for_entry() const { return true; }
  /// False if clients may not remove, rename or replace the ordinary file, directory or symbolic link `path`.
  virtual bool may_remove(const std::string& /*path*/) const { return true; }
  /// Called after anything at `path` may have appeared or disappeared, and
  /// after its owner, mode or extended attributes have changed. Neither may send a request to the mount.
  virtual void entry_changed(const std::string& /*path*/) {}
  virtual void attributes_changed(const std::string& /*path*/) {}
  /// Like entry_changed() for both names of a rename, which other nodes must learn together.
  virtual void entry_moved(const std::string& from, const std::string& to) {
    entry_changed(to);
    entry_changed(from);
  }

  /// True if this node resizes -wal or -shm files directly in the backing tree, as a replica does. Otherwise
  /// the kernel may cache their attributes, because it sees every write, with or without passthrough.
  virtual bool changes_side_files() const { return true; }
  /// True if run() must see every WRITE to this database's -wal, which disables passthrough for the file.
  /// Queried on the file's first open.
  virtual bool needs_wal_writes(std::string_view /*database*/) { return false; }
  /// The pool for a run() that is not inline. nullptr: the disk pool, which must not wait for other nodes.
  virtual ThreadPool* pool_for(const Op& /*op*/) { return nullptr; }
  /// Used only if the mount serves locks. With nullptr, the mount delays no lock request.
  virtual LockArbiter* lock_arbiter() { return nullptr; }
  /// The content that the mount shows in place of the database's file, or nullptr. run() has stored the
  /// writes there instead of calling `perform`. Used only if the mount serves locks. Does not block.
  virtual std::shared_ptr<const storage::PendingFile> pending_file(std::string_view /*database*/) {
    return nullptr;
  }
  /// With nullptr, no change of a name, an owner or a mode waits for other nodes.
  virtual TreeQuorum* tree_quorum() { return nullptr; }

  enum class History {
    none,
    former,  ///< a database had this name, but no content is replicated under it now
    replicated,
  };
  /// Whether `name` is or was a database. Does not block; the caller may hold the mount's locks.
  virtual History history(const std::string& /*name*/) { return History::none; }
  /// Offers an ordinary file that has turned out to be a database. Returns false to keep it an ordinary file.
  virtual bool adopt(const std::string& /*name*/) { return false; }
  /// True if a client's lookup must not find the database's -wal (see WalKeeper). Does not block.
  virtual bool hides_wal(std::string_view /*database*/) { return false; }
  /// True if listings omit the database's -wal and -shm while no client uses them, because the node keeps
  /// these files where SQLite would have removed them. Does not block.
  virtual bool hides_unused_side_files(std::string_view /*database*/) { return false; }
  /// True if the node has not managed to complete the database's file for a read-only open, which has just
  /// run. Takes no commit lock.
  virtual bool file_lacks_commits(std::string_view /*database*/) { return false; }
  /// True if clients have left commits in the database's -wal, which SQLite must not apply to another file.
  /// Waits for the commit lock.
  virtual bool has_client_wal(std::string_view /*database*/) { return false; }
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
