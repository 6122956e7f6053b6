#pragma once

#include <atomic>

#include "base/function_ref.h"
#include "fuse/ops/decisions.h"
#include "fuse/ops/name_resolver.h"

namespace sluice::fuse {

/// Manages the backing descriptor that all opens of an inode share, and its passthrough registration. After a
/// hot restart, it reopens descriptors on demand. An int result is 0 or an errno.
class OpenNodes {
 public:
  OpenNodes(const OperationParts& parts, NameResolver& names) : p_(parts), names_(names) {}

  /// Sets the FUSE connection for passthrough registrations. Call before the first request.
  void set_device(int device_fd) { device_fd_ = device_fd; }
  /// Opens of -wal and -shm files wait for this call: the I/O path can be probed only once the session runs,
  /// and all opens of a file must use the same I/O path.
  void set_io_path(IoPath path) {
    io_path_.store(path);
    io_path_.notify_all();
  }
  /// See Mount::allow_wal_passthrough().
  void allow_wal_passthrough(bool allow) EXCLUDES(wal_mutex_) {
    MutexLock lock(wal_mutex_);
    allows_wal_passthrough_ = allow;
  }
  /// Returns the inode, with its file if it is open.
  std::optional<NodeView> find_node(InodeId id);
  int stat_node(InodeId id, struct stat& st, FileKind& kind);
  /// When the backing file was created, if its file system records that.
  std::optional<timespec> birth_time(InodeId id);
  int truncate_node(InodeId id, std::uint64_t size);
  /// What a client's request does to an ordinary file.
  enum class Change {
    in_place,
    append,
    emptying,
    keeps_bytes,  ///< a new time, or reserved space
  };
  /// FileTable::write() for the ordinary file of node `id`. Every change by a client must use this function,
  /// which refuses what decide_write() does not allow, and tells the next worker that the file needs a
  /// publication (I18). Without a `file`, it only calls `perform`.
  int change_file(InodeId id, const storage::FilePtr& file, Change change,
                  FunctionRef<storage::ByteRange()> find_range, FunctionRef<int()> perform)
      EXCLUDES(write_state_mutex_);
  /// Tells the next worker that the file needs no publication, if `is_published` returns true. No
  /// change_file() can come between the two steps.
  void note_publication(InodeId id, FunctionRef<bool()> is_published) EXCLUDES(write_state_mutex_);
  int open_node(InodeId id, bool write, OpenState& state);
  /// Creates and opens a file. `origin` tells whether it has existed already.
  int create_node(const Creation& creation, EntryReply& entry, OpenState& state, Origin& origin);
  void close_node(InodeId id);
  /// Call after a local file or a database has become ordinary. Returns it, once its writes are tracked.
  std::shared_ptr<storage::TrackedFile> track_renamed(InodeId id);
  OpenReply make_open_reply(const OpenState& state, HandleId handle, FileKind kind, bool writes,
                            pid_t opener) const;
  /// True if a regular file of this kind at `path` is replicated as an ordinary file.
  bool is_ordinary(FileKind kind, const std::string& path) const;

 private:
  int open_backing(const NodeView& node, bool write, std::shared_ptr<const BackingFile>& file,
                   FileKind& kind);
  /// Returns nullptr if `path` has lost the file meanwhile.
  std::shared_ptr<const BackingFile> make_backing(UniqueFd fd, bool writable, const NodeView& node,
                                                  FileKind kind, bool is_new = false) const;
  int register_open(InodeId id, FileKind kind, std::shared_ptr<const BackingFile> file, OpenState& state);
  int refuse_unshared_index(InodeId id);
  int open_first(InodeId id, bool write, OpenState& state);
  bool wal_changes_externally() const;
  void reopen(NodeView& node);
  std::shared_ptr<const BackingFile> reopen_file(const NodeView& node);
  std::shared_ptr<storage::TrackedFile> track_inherited(const NodeView& node, int fd) const;
  int open_inherited(const NodeView& node, int flags, UniqueFd& fd);

  const OperationParts& p_;
  NameResolver& names_;
  int device_fd_ = -1;
  std::atomic<IoPath> io_path_{IoPath::automatic};  ///< automatic: not known yet
  Mutex wal_mutex_{"OpenNodes.wal"};                ///< held during the first open of a -wal
  bool allows_wal_passthrough_ GUARDED_BY(wal_mutex_) = true;
  Mutex write_state_mutex_{"OpenNodes.write_state"};
};

}  // namespace sluice::fuse
