// I11: makes the connections to a database fail when it is deleted, renamed or replaced
// (docs/internals/identity.md).
//
// Their nodes become stale: fstat and writes fail with ESTALE. SQLite calls fstat before it opens or deletes
// a -wal, -shm or -journal by path, so it cannot reach those of the next database with that name. A stale
// node loses its name; if the file still exists, the next lookup creates another node for it.
#pragma once

#include <atomic>
#include <map>
#include <mutex>
#include <set>

#include "base/clock.h"
#include "fuse/files/file_stamp.h"
#include "fuse/ops/fenced_side_files.h"
#include "fuse/ops/node_revoker.h"

namespace sluice::fuse {

/// All threads outside the node's PID namespace have the id 0, and count as one process.
bool are_in_one_process(pid_t thread, pid_t other);

/// Thread-safe. Paths are relative to the mount.
class ConnectionFence {
 public:
  explicit ConnectionFence(const OperationParts& parts);

  /// Call before the first request. See MountOptions.
  void set_directories(std::string mountpoint, std::string lost_found);
  /// `callback` runs after a node has become stale, and must not block. Call it before the first request.
  void on_stale(std::function<void(InodeId)> callback) { on_stale_ = std::move(callback); }
  /// After a hot restart, before the first request: finds the fences that the previous process has begun
  /// but not completed.
  void find_interrupted();
  /// After a hot restart, once requests are served: completes those fences and poisons the stale
  /// wal-indexes. Only the first call does that; concurrent calls wait for it.
  void resume();
  /// Returns once no fence is left incomplete by the previous process. FUSE workers must not call it.
  void await_resumption() {
    if (!interrupted_.empty()) resume();
  }

  /// Observer::run() for an unlink or a rename. If the observer allows the operation,
  /// the affected connections are fenced. An unfinished commit of a renamed database is rolled back.
  int run(const ObserverSwitch::Use& observer, const Op& op, FunctionRef<int()> perform);
  /// See MountAccess::clients_have_rights(). Each client counts as a member of one group (OpenFile::gid).
  bool clients_have_rights(const std::string& name, const struct stat* former) const;
  /// See MountAccess::supersede().
  Result<void> supersede(const std::string& database, FunctionRef<Result<void>()> change);
  /// True if `op`, an open or a create, is a fenced connection's attempt to write its successor's journal.
  bool is_late_journal(const Op& op, pid_t thread_id);
  /// True if `op`, an open or a create by `thread_id`, is a fenced connection's attempt to use the new
  /// database's -shm. Call it first, so that a refusal creates no file. Call it again after adding the
  /// handle, because a fence in between does not find the handle.
  bool is_late_index(const Op& op, pid_t thread_id) const;
  /// True if the unlink of `path` by `thread_id` is a fenced connection's attempt to remove a side file that
  /// the new database uses. Waits like lacks_exclusive_lock().
  bool is_late_unlink(FileKind kind, const std::string& path, pid_t thread_id);
  /// False if is_late_unlink() is certain to be false. Does not wait.
  bool may_be_late_unlink(FileKind kind, const std::string& path, pid_t thread_id) const;
  /// Removes the WAL or journal that fenced connections left beside `path`.
  void file_created(const std::string& path);
  /// Call when `path` turns out to name a database. An empty file that lost this name while it was open
  /// belongs to a connection, which would delete the database's WAL.
  void fence_empty_predecessors(std::string_view path);

  /// Fences the connections, and leaves the checkpoint of their WAL to the observer. EROFS on a replica. FUSE
  /// workers must not call it.
  int disconnect(const std::string& database);

  /// True if a client that may be SQLite has the file open, or the node has it open for a replica's writer.
  bool has_connections(const std::optional<NodeView>& node, bool writers_only = false) const;
  bool has_connections_to(std::string_view path) const { return has_connections(p_.nodes.node_at(path)); }
  /// False if a client holds SQLite's EXCLUSIVE lock, or if the test fails. Waits for requests to the mount,
  /// so FUSE workers must not call it.
  bool lacks_exclusive_lock(const std::string& database);
  /// True if a process may have mapped the -shm at `path`; nullopt if the test fails. Waits like
  /// lacks_exclusive_lock().
  std::optional<bool> is_index_mapped(const std::string& path);

  /// False if no node can be stale or have an incarnation.
  bool was_used() const { return used_; }
  bool is_stale(InodeId id) const;
  /// True if a stale node's file has not changed since the fence, so that reads such as cp's may continue.
  bool is_intact(const NodeView& node) EXCLUDES(mutex_);
  /// Answers a GETATTR for a stale node if the fence itself has caused it. Returns false otherwise.
  bool answer_revoker(Request& request, InodeId id) { return revoker_.answer_getattr(request, id); }
  /// True if the name leads to a database that is fenced but not replaced yet.
  bool is_being_replaced(InodeId parent, std::string_view name) const;
  /// Waits briefly while is_being_replaced().
  void await_replacement(InodeId parent, std::string_view name) const;

 private:
  /// The handles that make begin() fence a side file. `all` includes this process's handles.
  enum class Handles { clients, all };
  /// The nodes of one database between begin() and finish(), as they were before.
  struct Fenced {
    std::string database;
    std::vector<NodeView> nodes{};
  };

  /// True if the process of `thread_id` has opened `node`, on a thread that still runs.
  bool is_open_in(pid_t thread_id, const NodeView& node) const;
  /// is_open_in() for any stale node that had the name `path`.
  bool has_fenced_file(pid_t thread_id, const std::string& path) const;
  bool writes_for_replicas(const std::string& database) const;
  bool has_unfinished_commit(const std::string& database) const;
  std::set<std::string> databases_in_use_below(std::string_view directory) const;
  int end_unfinished_commit(const ObserverSwitch::Use& observer, const std::string& database);
  int run_once(const ObserverSwitch::Use& observer, const Op& op, FunctionRef<int()> perform);
  int rename_directory(const Op& op, FunctionRef<int()> perform, std::vector<Fenced>& fenced);
  int unlink(const Op& op, FunctionRef<int()> perform, std::vector<Fenced>& fenced);
  int rename(const ObserverSwitch::Use& observer, const Op& op, FunctionRef<int()> perform,
             std::vector<Fenced>& fenced);
  Fenced begin(const std::string& database, Handles handles = Handles::clients);
  void fence_side_files(Fenced& fenced, FunctionRef<bool(const NodeView&, FileKind)> is_in_use);
  void fence_side_file(NodeView& side);
  void store_complete(const Fenced& fenced);
  void complete_interrupted();
  void finish(const Fenced& fenced);
  void make_stale(NodeView& node) EXCLUDES(mutex_);
  void reopen(NodeView& node) const;
  void replace_index(const NodeView& index);
  void remove_leftovers(const std::string& database, ino_t arrived) EXCLUDES(mutex_);

  const OperationParts& p_;
  NodeRevoker revoker_{p_};
  FencedSideFiles side_files_{p_};
  std::atomic<bool> used_;
  std::function<void(InodeId)> on_stale_;
  std::atomic<MonotonicTime> check_journals_until_{};
  // Both are constant after find_interrupted().
  std::vector<NodeView> interrupted_;
  /// The files of fenced connections, which may close them before resume() can mark their WALs and journals.
  std::vector<NodeView> open_at_restart_;
  std::once_flag resumed_;
  Mutex mutex_{"ConnectionFence"};
  std::map<InodeId, FileStamp> stamps_ GUARDED_BY(mutex_);  ///< of open stale nodes
};

}  // namespace sluice::fuse
