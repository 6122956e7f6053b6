#pragma once

#include "fuse/ops/connection_fence.h"
#include "fuse/ops/database_detector.h"
#include "fuse/ops/parts.h"

namespace sluice::fuse {

/// The kernel may cache for a day, because every change outside the mount is followed by an invalidation.
inline constexpr double kLongTimeout_s = 86400;
/// A database's attributes expire quickly. SQLite reads the size before it reads, writes or opens a -wal, and
/// a client of a dead mount must get an error at that point (I9).
inline constexpr double kDatabaseTimeout_s = 0.1;

inline double entry_timeout_s(FileKind kind) {
  return kind == FileKind::virtual_file ? 0 : kLongTimeout_s;
}

/// The common arguments of CREATE, MKNOD, MKDIR and SYMLINK.
struct Creation {
  InodeId parent;
  std::string name;
  mode_t mode = 0;
  uid_t uid = 0;
  gid_t gid = 0;
  bool exclusive = false;
  bool write = false;
  restart::Flight flight{};
};

/// Makes the calling thread's new files and directories belong to the client until the end of the scope. An
/// entry that got its owner in a second step would stay root's if the node died in between, and the client
/// could never use that name again. The thread keeps its rights. Has no effect on an unprivileged node.
class CreatingAs {
 public:
  explicit CreatingAs(const Creation& creation);
  ~CreatingAs();
  CreatingAs(const CreatingAs&) = delete;
  CreatingAs& operator=(const CreatingAs&) = delete;

 private:
  const bool is_active_;
};

/// Classifies backing files and enters their names in the inode table. An int result is 0 or an errno.
class NameResolver {
 public:
  NameResolver(const OperationParts& parts, ConnectionFence& connections) : p_(parts), fence_(connections) {}

  ConnectionFence& fence() { return fence_; }
  /// Keeps paths valid: shared from building a path until it has been used, exclusive while a directory
  /// moves or a file with hard links loses a name.
  SharedMutex& paths_mutex() { return paths_mutex_; }
  /// Looks up a name and counts the lookup.
  int find_entry(InodeId parent, std::string_view name, EntryReply& reply);
  /// Creates a regular file, or finds one that appeared in the backing tree, and counts a lookup. Sets `file`
  /// only if the file is new.
  int make_node(const Creation& creation, EntryReply& entry, UniqueFd& file);
  void answer_entry(Request& request, const EntryReply& reply);
  void become_database(const NodeView& node);
  const DatabaseDetector& detector() const { return detector_; }
  /// Call before a client's lookup, which can reveal that an ordinary file is a database. Returns false if
  /// the lookup must fail.
  bool before_lookup(InodeId parent, std::string_view name);
  /// Makes a plain file a database if DatabaseDetector takes it for one, as after its rename to a WAL's side.
  void detect_database(InodeId id);
  /// See Observer::pending_file(); nullptr unless it belongs to the backing file `inode`.
  std::shared_ptr<const storage::PendingFile> pending_file(FileKind kind, const std::string& path,
                                                           ino_t inode) const;
  /// Replaces the size in `st` with that of such a file, and hides an unfinished append of the node.
  void show_pending_size(FileKind kind, const std::string& path, ino_t inode, struct stat& st) const;
  double attr_timeout_s(FileKind kind, const struct stat& st) const;

  // For these, the caller holds paths_mutex(). `path` is the path of `name` in `parent`.
  FileKind classify(const std::string& path, const struct stat& st) const;
  FileKind kind_by_name(const std::string& path) const;
  FileKind kind_of_child(InodeId parent, std::string_view name, const std::string& path,
                         const struct stat& st) const;
  bool is_virtual(InodeId parent, std::string_view name, const std::string& path) const;
  /// Adds the name to the inode table. `fresh` is true for a file that was just created.
  int enter(InodeId parent, std::string_view name, const std::string& path, const struct stat& st, bool fresh,
            EntryReply& reply);
  /// A file becomes a database when its -journal or -wal appears.
  void promote_base(InodeId parent, std::string_view name, const std::string& path);
  int take_ownership(const Creation& creation, const std::string& path, struct stat& st) const;
  /// False if a new file at `path` would join a database and a WAL or journal that the caller cannot read.
  /// Capture reads such a pair with the node's rights, and publishes it with the database's owner and mode.
  /// `moved` is the file that a rename brings, or nullptr for a creation.
  bool may_pair(const Request& caller, const std::string& path, const struct stat* moved) const;
  /// I24: 0, or the errno that refuses a new entry. See storage::check_new_entry().
  int check_new_name(const std::string& path, std::size_t more_bytes = 0) const;
  /// True if `path` existed when the request first ran, which may have been before a hot restart.
  bool existed_before(const restart::Flight& flight, const std::string& path) const;
  /// True if the request removed or renamed `path` before a hot restart. flight.before(0) is the inode.
  bool removed_before(const restart::Flight& flight, const std::string& path) const;
  /// Like InodeTable::find(), but a plain X-wal, X-shm or X-journal becomes a side file if X has arrived
  /// since it was classified. The caller must not hold the tree lock.
  std::optional<NodeView> find_reclassified(InodeId id);

 private:
  bool must_see_lookups(InodeId parent, std::string_view name) const;
  bool is_database(InodeId parent, std::string_view name, const std::string& path) const;

  const OperationParts& p_;
  DatabaseDetector detector_{p_};
  ConnectionFence& fence_;
  SharedMutex paths_mutex_{"NameResolver.paths"};
};

}  // namespace sluice::fuse
