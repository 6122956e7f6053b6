// Maps FUSE file handles (`fh`) to open files. A handle is a slot and a generation, so a repeated RELEASE is
// harmless. Handles survive a hot restart.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/mutex.h"
#include "base/strong_int.h"
#include "fuse/files/inode_table.h"
#include "fuse/restart/state.h"

namespace sluice::fuse {

using HandleId = StrongInt<struct HandleIdTag, std::uint64_t>;

/// Where the content comes from that a handle of an ordinary file writes to (docs/internals/files.md).
enum class Origin : std::uint8_t {
  existing,
  emptied,     ///< a client of this node has truncated it to zero while the handle was open
  created,     ///< by the open of this handle
  locked_out,  ///< the replica has refused an exclusive lock, so the program must not replace the file
               ///< without it
};

/// The hot restart state holds a copy of this whole struct, so a new field survives without further code.
struct HandleState {
  InodeId node;
  bool write_access = false;
  bool write_only = false;  ///< see Op::write_only
  bool own = false;         ///< opened through MountAccess
  Origin origin = Origin::existing;
  /// The opener, and the group through which it has access to the file.
  uid_t uid = static_cast<uid_t>(-1);
  gid_t gid = static_cast<gid_t>(-1);
  pid_t thread_id = 0;  ///< the opener's. 0 if it is outside the node's PID namespace
  /// It was opened while the database's file lacked commits, and is not known to be SQLite's. Its reads fail.
  bool incomplete = false;
  /// It made the latest write to its database, and no client has written the journal's header since then.
  bool last_writer = false;
  /// It was opened write-only while its database was in use, so InUseGuard has to allow its first change.
  bool is_guarded = false;
  bool has_emptied = false;  ///< its thread has emptied the file by its path, which SQLite never does
  /// Of a database: its client cannot fall back to a read-only WAL (FileOps::needs_fallback()).
  bool needs_wal_fallback = false;
};

struct OpenFile : HandleState {
  /// Virtual files: the content as of the last read at offset 0.
  std::shared_ptr<const std::string> content{};
  unsigned told = 0;         ///< ObserverSwitch generation notified of this open; 0: none in this process
  HandleId id{};             ///< set by OpenFiles
  std::uint64_t unique = 0;  ///< the id of the opening request, or 0 without hot restart; set by OpenFiles
};

/// Thread-safe; every call is short.
class OpenFiles {
 public:
  /// Restores the previous process's handles from `state`, which is nullptr without hot restart.
  explicit OpenFiles(restart::State* state = nullptr);

  /// `unique` is the id of the opening request, needed if the kernel resends it after a hot restart.
  HandleId add(OpenFile file, std::uint64_t unique = 0) EXCLUDES(mutex_);
  /// Returns the handle that a previous process created for request `unique`.
  std::optional<HandleId> restored(std::uint64_t unique) const EXCLUDES(mutex_);
  std::vector<OpenFile> list() const EXCLUDES(mutex_);
  std::vector<OpenFile> of_node(InodeId node) const EXCLUDES(mutex_);
  std::optional<OpenFile> find(HandleId id) const EXCLUDES(mutex_);
  void set_content(HandleId id, std::shared_ptr<const std::string> content) EXCLUDES(mutex_);
  /// Sets a flag, and records it for a hot restart.
  void set_flag(HandleId id, bool HandleState::* flag, bool value) EXCLUDES(mutex_);
  /// Moves `last_writer` to `id` from the other handles of its node. This is not atomic, so call it during
  /// a write, for which the kernel locks the inode.
  void set_last_writer(HandleId id) EXCLUDES(mutex_);
  void clear_last_writer(InodeId node) EXCLUDES(mutex_);
  /// The highest Origin among the handles of `node`.
  Origin origin_of(InodeId node) const EXCLUDES(mutex_);
  /// Raises the Origin of the writable handles of `node` that were opened before the request `unique`, or
  /// with 0 of all of them.
  void raise_origin(InodeId node, Origin origin, std::uint64_t unique = 0) EXCLUDES(mutex_);
  /// Returns nullopt if the handle was already removed.
  std::optional<OpenFile> remove(HandleId id) EXCLUDES(mutex_);

 private:
  struct Slot {
    std::uint32_t generation = 0;
    bool used = false;
    OpenFile file;
  };
  const Slot* get(HandleId id) const REQUIRES(mutex_);
  void save(std::uint32_t slot) REQUIRES(mutex_);

  restart::State* const state_;
  mutable Mutex mutex_{"OpenFiles"};
  std::unordered_map<std::uint64_t, HandleId> restored_ GUARDED_BY(mutex_);
  std::vector<Slot> slots_ GUARDED_BY(mutex_);
  std::set<std::pair<InodeId, std::uint32_t>> by_node_ GUARDED_BY(mutex_);  ///< node and slot
  std::vector<std::uint32_t> free_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
