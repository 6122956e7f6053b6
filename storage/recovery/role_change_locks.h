// Holds SQLite's write locks while databases pass between capture and the replica during a role change.
// Clients can read but not commit (docs/internals/election.md).
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>

#include "base/clock.h"
#include "base/mutex.h"
#include "storage/mount_access.h"
#include "storage/store.h"

namespace sluice::storage {

class LiveFiles;

/// The open files of a database with the locks on them.
struct LockedFiles {
  enum class Lock {
    live,       ///< clients are connected through a wal-index, whose write locks are held
    unindexed,  ///< only read-only clients are connected, through private copies of the wal-index
    reserved,   ///< rollback mode: no client can begin to write
    exclusive,  ///< no client is using the database
  };
  LockedFiles();
  LockedFiles(LockedFiles&&) noexcept;
  LockedFiles& operator=(LockedFiles&&) noexcept;
  ~LockedFiles();
  std::unique_ptr<LiveFiles> files;
  Lock lock = Lock::live;
  bool converted = false;  ///< the files have been converted for a replica
};

/// Thread-safe. The destructor releases the remaining locks.
class RoleChangeLocks {
 public:
  /// Each is optional.
  struct Hooks {
    /// Called once clients are locked out or fenced, before the database's -wal is opened, replaced or moved.
    std::function<void(const std::string& name)> freed;
    /// True while a primary could send a database again.
    std::function<bool()> has_primary;
  };
  /// `store` and `access` outlive it.
  RoleChangeLocks(Store& store, MountAccess& access, Hooks hooks = Hooks())
      : store_(store), access_(access), hooks_(std::move(hooks)) {}

  /// On a primary: takes the write locks, after which writers get BUSY. Ignores a missing database.
  /// Errc::busy if a transaction is still open at `deadline`; the database is then stuck.
  Result<void> hold(const std::string& name, MonotonicTime deadline);
  /// Releases the locks on files that have been renamed, replaced or removed since hold().
  void release_renamed_or_removed() EXCLUDES(mutex_);
  /// The databases that an open transaction keeps from being locked or converted. take() retries them.
  std::set<std::string> stuck() const EXCLUDES(mutex_);

  /// After a replica's hot restart: finds the databases that were stuck in the previous process.
  void find_stuck() EXCLUDES(mutex_);

  /// Converts the files for a replica. Capture must have made all commits durable and closed the files.
  Result<void> become_replicas() EXCLUDES(mutex_);

  /// Moves a database with unknown content to DATA/lost+found, so that the new primary sends it again.
  /// Fails, and moves nothing, if the mount has ended.
  Result<void> quarantine(const std::string& name) EXCLUDES(mutex_);

  void put(const std::string& name, LockedFiles files) EXCLUDES(mutex_);
  /// Hands over the locked files; nullptr if there are none. Errc::busy or Errc::deadline while it is stuck.
  /// If it stays stuck, fences its connections, and quarantines it if one of them may be writing.
  Result<std::unique_ptr<LockedFiles>> take(const std::string& name) EXCLUDES(mutex_);
  void release() EXCLUDES(mutex_);
  /// Releases the locks that the replica has not taken, except those of stuck databases.
  void release_unclaimed() EXCLUDES(mutex_);

 private:
  Result<LockedFiles> try_hold(const std::string& name, MonotonicTime deadline);
  Result<LockedFiles> hold_file(const std::string& name, MonotonicTime deadline);
  Result<LockedFiles> hold_live(const std::string& name, MonotonicTime deadline);
  Result<LockedFiles> join_clients(const std::string& name, std::unique_ptr<LiveFiles> files,
                                   MonotonicTime deadline);
  Result<LockedFiles> hold_unindexed(const std::string& name, std::unique_ptr<LiveFiles> files);
  Result<void> become_replica(const std::string& name, LockedFiles& held, int wait_ms);
  Result<void> resolve_stuck(const std::string& name) EXCLUDES(mutex_);
  bool may_have_writer(const std::string& name);
  Result<void> fence_and_convert(storage::Database& database) EXCLUDES(mutex_);
  Result<void> evict(const std::string& name, const Error& cause) EXCLUDES(mutex_);
  Result<void> note_stuck(const std::string& name);
  Result<void> convert_exclusive(storage::Database& database, LockedFiles& held);
  Result<void> convert_unindexed(const storage::Database& database, LockedFiles& held, int wait_ms);
  std::unique_ptr<LockedFiles> remove(const std::string& name) EXCLUDES(mutex_);

  Store& store_;
  MountAccess& access_;
  const Hooks hooks_;
  mutable Mutex mutex_{"RoleChangeLocks"};
  std::map<std::string, LockedFiles> held_ GUARDED_BY(mutex_);
  std::set<std::string> stuck_ GUARDED_BY(mutex_);
  MonotonicTime demoted_at_ GUARDED_BY(mutex_) = system_clock().now();
};

/// After a primary's hot restart: the databases whose descriptors this process has inherited. An interrupted
/// role change may have modified them in the backing tree.
std::vector<std::string> find_held(const Store& store, MountAccess& access);
/// Invalidates the kernel's caches for the result of find_held(). Call it before the inherited locks are
/// released. Waits for the requests that have locked these databases' directories.
void refresh_held(Store& store, MountAccess& access, const std::vector<std::string>& names);

/// A replica's WAL is disposable (decision 0001), except for these first frames, which are durable but not
/// yet backfilled. The content of Marker::retained_wal.
struct RetainedWal {
  sqlite::Salts salts;
  std::uint32_t frames = 0;
};
Result<void> note_retained_wal(Store& store, const std::string& name, const RetainedWal& wal);
Result<std::optional<RetainedWal>> retained_wal(const Store& store, const std::string& name);
/// Syncs the databases' directories before a new role is recorded. Otherwise a power loss could bring back a
/// discarded WAL, which a primary would trust, or a finished journal, which a replica must not have.
Result<void> sync_names(Store& store);
/// Backfills the retained frames of one database, if it has any. No client may be able to use its files.
Result<void> checkpoint_retained_wal(Store& store, const std::string& name);
/// Backfills all retained frames. Runs before the mount, when no client has the files open.
Result<void> checkpoint_retained_wals(Store& store);

}  // namespace sluice::storage
