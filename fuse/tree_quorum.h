// With `sync`, a change of a name, an owner or a mode succeeds only once a quorum has it (decision 0010).
#pragma once

#include <functional>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "fuse/observer.h"
#include "storage/quorum_waiter.h"
#include "storage/store.h"

namespace sluice::fuse {

/// The values that a SETATTR sets.
struct Permissions {
  std::optional<std::uint32_t> uid;
  std::optional<std::uint32_t> gid;
  std::optional<std::uint32_t> mode;
};

/// Knows what the quorum must have after each change of a primary's tree, and waits for that. Paths are
/// relative to the mount. Thread-safe. The blocking functions run on pool() without any lock of the mount,
/// and send no request to it, because the kernel has locked the changed directories.
class TreeQuorum {
 public:
  enum class Moment { before_change, after_change };
  /// Captures a database's changes and makes them durable. Errc::busy while some cannot be captured yet.
  using CaptureFunction = std::function<Result<void>(const std::string& database, Moment)>;

  /// Which changes of ordinary files, directories and links wait. Those of databases always do.
  enum class Waits {
    each_call,
    at_sync,  ///< as POSIX allows: the next fsync or commit waits for them
  };

  TreeQuorum(storage::Store& store, storage::QuorumWaiter& quorum, ThreadPool& pool, Waits waits,
             CaptureFunction capture)
      : store_(store), quorum_(quorum), pool_(pool), waits_(waits), capture_(std::move(capture)) {}

  ThreadPool& pool() const { return pool_; }
  /// True if a change of `path` waits at once. A rename that `replaces` a file always does: programs save in
  /// that way, and rarely sync the directory.
  bool needs_quorum(const std::string& path, bool replaces = false) const;
  /// True if the manifest lists `path`.
  bool is_replicated(const std::string& path) const;
  /// True if a request that gives `path` these permissions must call await_permissions(). That includes one
  /// that changes nothing, if it repeats a request that has failed.
  bool waits_for(const std::string& path, const Permissions& wanted) const EXCLUDES(mutex_);

  /// Call after a change of `paths` that concerns no database's content. Blocks, and returns 0 or EIO.
  int await_manifest(const std::vector<std::string>& paths) EXCLUDES(mutex_);

  /// Like await_manifest(), after a chmod or chown of `paths`.
  int await_permissions(const std::vector<std::string>& paths) EXCLUDES(mutex_);

  /// True for the operations that run() takes: renames, and the removal of a database.
  static bool runs(const Op& op) {
    return op.kind == OpKind::rename || (op.kind == OpKind::unlink && op.file == FileKind::database);
  }
  /// Calls `perform` at most once, and blocks. Returns 0 or an errno. If `perform` has succeeded, an error
  /// means that the quorum may or may not have the change. `happened`: the change preceded a hot restart.
  int run(const Op& op, bool happened, FunctionRef<int()> perform) EXCLUDES(mutex_);

 private:
  /// A database whose content an operation can change.
  struct Affected {
    std::string name;
    storage::SyncMode mode;
    std::string new_name{};  ///< not empty if the operation moves the database
    Txid before{};           ///< 0 after a hot restart
  };

  std::vector<Affected> affected_by(const Op& op, bool happened) const;
  Txid txid_of(const std::string& database) const;
  Result<void> capture(const std::string& database, Moment moment) const;
  Result<void> replicate_sources(const std::vector<Affected>& affected) const;
  Result<void> replicate_changes(const std::vector<Affected>& affected, std::uint64_t old_sequence) const;
  Result<void> replicate_manifest(const std::vector<std::string>& paths, storage::SyncMode mode) const;
  storage::SyncMode mode_of(const std::vector<std::string>& paths) const;
  int conclude(const std::vector<std::string>& paths, const Result<void>& outcome) EXCLUDES(mutex_);

  storage::Store& store_;
  storage::QuorumWaiter& quorum_;
  ThreadPool& pool_;
  const Waits waits_;
  const CaptureFunction capture_;
  mutable Mutex mutex_{"TreeQuorum"};
  std::set<std::string> unconfirmed_ GUARDED_BY(mutex_);  ///< listed paths whose last wait has failed
};

/// Makes the changes of these paths durable on this node: in the backing tree, and in the manifest's file. A
/// primary that restarts publishes its backing tree, so a power failure must not undo a change that a quorum
/// has. Blocks.
Result<void> sync_tree_changes(storage::Store& store, const std::vector<std::string>& paths);

}  // namespace sluice::fuse
