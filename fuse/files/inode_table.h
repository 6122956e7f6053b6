// Maps FUSE node ids to files. Nodes form a tree and paths are built by walking up, so renaming a directory
// moves its descendants. An id is a slot and a generation, never a pointer, so it stays valid across a hot
// restart. Changes are mirrored to restart::State in an order from which restore() can recover at any point.
#pragma once

#include <sys/types.h>

#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/fd.h"
#include "base/mutex.h"
#include "base/name_locks.h"
#include "base/strong_int.h"
#include "fuse/observer.h"
#include "fuse/restart/node_records.h"

namespace sluice::fuse {

using InodeId = StrongInt<struct InodeIdTag, std::uint64_t>;
inline constexpr InodeId kRootNode{1};  ///< FUSE_ROOT_ID

/// A snapshot of a node's path and of the database it belongs to.
struct FileNames {
  std::string path;      ///< relative to the mount, "" for the root
  std::string database;  ///< see Op::database
};

/// The one descriptor of the backing file that all opens of a node share.
struct BackingFile {
  UniqueFd fd;
  bool writable = false;
  std::shared_ptr<storage::TrackedFile>
      tracked{};  ///< unless the file was local or no ordinary file when opened
};

/// The hot restart state holds a copy of this whole struct, so a new field survives without further code.
struct InodeState {
  enum class Links : std::uint8_t {
    single,
    shared,  ///< has or had hard links; its `names` are any one of its names
    alias,   ///< a further name of the shared node with the same backing inode; unknown to the kernel
  };
  ino_t backing_ino = 0;
  std::uint32_t shown_counter = 0;  ///< see InodeTable::show_counter()
  FileKind kind = FileKind::plain;
  Links links = Links::single;
  std::uint8_t incarnation = 0;  ///< see incarnation_mask()
  bool regular = false;          ///< see InodeTable::set_regular()
};

/// A snapshot of a node.
struct NodeView : InodeState {
  InodeId id;
  bool linked = false;  ///< still reachable by its name
  unsigned opens = 0;
  std::shared_ptr<const FileNames> names;
  std::shared_ptr<const BackingFile> file;  ///< null while the node is closed; see also OpenState
  int backing_id = 0;
  bool hidden = false;
  bool stale = false;   ///< fenced by ConnectionFence
  bool shared = false;  ///< see Links::shared
};

/// State shared by all opens of a node. `backing_id` is 0 without passthrough. After a hot restart, `file` is
/// null until the node is reopened.
struct OpenState {
  std::shared_ptr<const BackingFile> file;
  int backing_id = 0;
  bool hidden = false;  ///< unlinked while open and kept in restart::HiddenFiles
};

/// Thread-safe. Every call is short and does no I/O.
class InodeTable {
 public:
  /// `state`: nullptr without hot restart.
  explicit InodeTable(ino_t root_ino, restart::State* state = nullptr);

  /// Restores the previous process's nodes; must be the first call after a hot restart. `opens` maps node ids
  /// to open counts. Returns the backing ids that the caller must close.
  std::vector<int> restore(const std::unordered_map<std::uint64_t, unsigned>& opens) EXCLUDES(mutex_);

  std::optional<NodeView> find(InodeId id) const EXCLUDES(mutex_);
  std::optional<NodeView> child(InodeId parent, std::string_view name) const EXCLUDES(mutex_);
  /// The linked node at `path` ("" is the root), if the kernel has looked it up.
  std::optional<InodeId> find_path(std::string_view path) const EXCLUDES(mutex_);
  /// Like find_path(), but returns the node's snapshot.
  std::optional<NodeView> node_at(std::string_view path) const EXCLUDES(mutex_) {
    const auto id = find_path(path);
    return id ? find(*id) : std::nullopt;
  }
  /// Like find_path(), for the directory that contains `path`.
  std::optional<InodeId> find_parent(std::string_view path) const EXCLUDES(mutex_) {
    const std::size_t slash = path.rfind('/');
    return find_path(path.substr(0, slash == std::string_view::npos ? 0 : slash));
  }
  /// The databases whose -wal is open with passthrough.
  std::set<std::string> passthrough_wals() const EXCLUDES(mutex_);
  /// Path of `name` in `parent`; nullopt if `parent` is unknown or was removed.
  std::optional<std::string> child_path(InodeId parent, std::string_view name) const EXCLUDES(mutex_);

  /// Returns the node for `name` in `parent` and increments its lookup count. If the existing node has
  /// another backing inode, or the file is `fresh` (just created), that node is unlinked but stays valid for
  /// its users. Returns nullopt if `parent` is unknown or the table is full.
  ///
  /// `shared`: the file is ordinary and has hard links. All its names then give the same node, so that the
  /// kernel keeps one cache and one set of locks.
  std::optional<InodeId> enter(InodeId parent, std::string_view name, ino_t backing_ino, FileKind kind,
                               bool fresh, bool shared = false) EXCLUDES(mutex_);
  /// Call before giving an ordinary file a second name.
  void share(InodeId id) EXCLUDES(mutex_);
  /// The shared node of a backing inode, which may have names that the table has not seen.
  std::optional<InodeId> find_shared(ino_t backing_ino) const EXCLUDES(mutex_);
  /// True if the table knows more than one name of the node.
  bool has_aliases(InodeId id) const EXCLUDES(mutex_);
  void forget(InodeId id, std::uint64_t lookups) EXCLUDES(mutex_);

  /// Records that `name` was removed from `parent`.
  void removed(InodeId parent, std::string_view name) EXCLUDES(mutex_);
  /// Records a rename and unlinks any node that had `new_name`.
  void moved(InodeId parent, std::string_view name, InodeId new_parent, std::string_view new_name)
      EXCLUDES(mutex_);
  /// Call after changing the backing tree directly. Unlinks the node unless it is open, so that the next
  /// lookup creates a new one. An open node carries its clients' locks, so it keeps the name for as long as
  /// the name refers to its backing inode. So does a node of the backing inode `kept`.
  void detach_idle(InodeId parent, std::string_view name, std::optional<ino_t> kept = {}) EXCLUDES(mutex_);
  /// Records that the node's name now refers to another file or to none.
  void lost_name(InodeId id) EXCLUDES(mutex_);
  void set_kind(InodeId id, FileKind kind) EXCLUDES(mutex_);

  /// Serialises opening and closing a node, from the decision until the table is updated. Never held during a
  /// reply or a call to the observer.
  Mutex& open_mutex(InodeId id) { return open_mutexes_.of(id.value()); }
  /// Counts another open. Returns nullopt if the node is not open yet.
  std::optional<OpenState> add_open(InodeId id) EXCLUDES(mutex_);
  void first_open(InodeId id, OpenState state) EXCLUDES(mutex_);
  /// Replaces the shared descriptor, for example to upgrade it to read-write.
  void replace_file(InodeId id, std::shared_ptr<const BackingFile> file) EXCLUDES(mutex_);
  /// Sets the shared descriptor if the node is open and has none. Needs no open_mutex().
  void restore_file(InodeId id, std::shared_ptr<const BackingFile> file) EXCLUDES(mutex_);
  void set_hidden(InodeId id) EXCLUDES(mutex_);
  /// Counts a close. After the last one, returns the state that the caller must close.
  OpenState drop_open(InodeId id) EXCLUDES(mutex_);

  /// Changes the path of an unlinked, closed ordinary file, until a hot restart. Ignores other nodes.
  void set_former_path(InodeId id, std::string path) EXCLUDES(mutex_);
  /// Records that the kernel knows the node as a regular file.
  void set_regular(InodeId id) EXCLUDES(mutex_);
  /// Sets the change counter that reads of a database show instead of the stored one, or 0 for none
  /// (storage/sqlite/change_counter.h).
  void show_counter(InodeId id, std::uint32_t counter) EXCLUDES(mutex_);
  /// These store what the next worker has to know about an open ordinary file (restart::NodeRecord).
  /// first_open() resets the write state, and nothing else ends `discarded`. Without hot restart, they do
  /// nothing.
  void store_file_id(InodeId id, std::uint64_t file_id) EXCLUDES(mutex_);
  void store_write_state(InodeId id, restart::WriteState state) EXCLUDES(mutex_);
  /// A copy of the node's record, or all zeros if it has none.
  restart::NodeRecord stored_record(InodeId id) const EXCLUDES(mutex_);
  /// Marks the node as fenced for the rest of its life. The caller must follow with lost_name().
  /// After a hot restart, a stale node has its name only if it is open and its fence was not complete.
  void set_stale(InodeId id) EXCLUDES(mutex_);
  /// Records that the next process need not continue the fence of this stale node.
  void store_fence_complete(InodeId id) EXCLUDES(mutex_);
  /// The stale nodes that are open.
  std::vector<NodeView> stale_nodes() const EXCLUDES(mutex_);
  /// The nodes that were unlinked from `path` or renamed, and have been open ever since.
  std::vector<NodeView> formerly_at(std::string_view path) const EXCLUDES(mutex_);

  /// All -wal and -shm files that the kernel knows.
  std::vector<InodeId> side_files() const EXCLUDES(mutex_);

  /// Number of nodes known (for tests).
  std::size_t size() const EXCLUDES(mutex_);

 private:
  using Links = InodeState::Links;
  struct SharedFile {
    InodeId node;
    std::vector<InodeId> aliases;
  };
  struct Node : InodeState {  // call save() after a change of its InodeState
    std::uint32_t generation = 0;
    bool used = false;
    bool linked = false;
    bool stale = false;
    InodeId parent;
    std::string name;
    std::uint64_t lookups = 0;
    std::uint32_t children = 0;
    std::uint32_t opens = 0;
    OpenState open;
    mutable std::shared_ptr<const FileNames> names;  // valid while names_epoch is the table's, or not linked
    mutable std::uint64_t names_epoch = 0;
  };
  struct Key {
    std::uint64_t parent;
    std::string_view name;  // points into Node::name
    bool operator==(const Key&) const = default;
  };
  struct KeyHash {
    std::size_t operator()(const Key& key) const noexcept;
  };

  Node* get(InodeId id) const REQUIRES(mutex_);
  InodeId id_of(std::uint32_t slot) const REQUIRES(mutex_);
  std::optional<InodeId> lookup_name(InodeId parent, std::string_view name) const REQUIRES(mutex_);
  std::shared_ptr<const FileNames> names_of(const Node& node) const REQUIRES(mutex_);
  NodeView view(InodeId id, const Node& node) const REQUIRES(mutex_);
  std::optional<InodeId> resolve_name(InodeId parent, std::string_view name) const REQUIRES(mutex_);
  std::optional<InodeId> add_node(InodeId parent, std::string_view name, ino_t backing_ino, FileKind kind,
                                  Links links) REQUIRES(mutex_);
  void mark_shared(InodeId id) REQUIRES(mutex_);
  void unshare(InodeId id) REQUIRES(mutex_);
  void set_name(InodeId id, InodeId parent, std::string_view name) REQUIRES(mutex_);
  void remove_name(InodeId id) REQUIRES(mutex_);
  void restore_aliases(std::uint32_t slots) REQUIRES(mutex_);
  std::uint8_t free_incarnation(ino_t backing_ino) const REQUIRES(mutex_);
  void unlink_node(InodeId id) REQUIRES(mutex_);
  std::optional<std::uint32_t> free_slot() REQUIRES(mutex_);
  void store_new(std::uint32_t slot) REQUIRES(mutex_);
  void save(InodeId id) REQUIRES(mutex_);
  void store_lookups(InodeId id) REQUIRES(mutex_);
  void load(std::uint32_t slot) REQUIRES(mutex_);
  void link_up(std::uint32_t slot) REQUIRES(mutex_);
  void release_if_unused(InodeId id) REQUIRES(mutex_);

  mutable Mutex mutex_{"InodeTable"};
  restart::NodeRecords records_ GUARDED_BY(mutex_);
  std::vector<std::unique_ptr<Node>> nodes_ GUARDED_BY(mutex_);  // slot -> node; slot 0 is never used
  std::vector<std::uint32_t> free_slots_ GUARDED_BY(mutex_);
  std::unordered_map<Key, std::uint32_t, KeyHash> by_name_ GUARDED_BY(mutex_);
  std::unordered_map<ino_t, SharedFile> shared_ GUARDED_BY(mutex_);
  // These two hold the slots of open nodes only.
  std::set<std::uint32_t> stale_ GUARDED_BY(mutex_);
  std::unordered_map<std::uint32_t, std::shared_ptr<const FileNames>> former_names_ GUARDED_BY(mutex_);
  std::uint64_t names_epoch_ GUARDED_BY(mutex_) = 1;  // grows when a directory moves
  NameLocks open_mutexes_{"InodeTable.open"};
};

}  // namespace sluice::fuse
