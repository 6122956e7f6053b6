// Databases on their way between a primary's capture and a replica's apply, while the mount serves on:
// SQLite's write locks on them are ours, so nobody commits and readers read on. docs/ARCHITECTURE.md, "A node
// changes its role".
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>

#include "base/clock.h"
#include "base/mutex.h"
#include "storage/mount_access.h"
#include "storage/replica/replica.h"
#include "storage/store.h"

namespace sluice::storage {

namespace apply {
class LiveFiles;
}

/// The open files of a database with the locks on them.
struct LockedFiles {
  enum class Lock {
    live,       ///< clients are connected through a wal-index, whose write locks are held
    reserved,   ///< rollback mode: nobody can begin to write
    exclusive,  ///< nobody else uses it
  };
  LockedFiles();
  LockedFiles(LockedFiles&&) noexcept;
  LockedFiles& operator=(LockedFiles&&) noexcept;
  ~LockedFiles();
  std::unique_ptr<apply::LiveFiles> files;
  Lock lock = Lock::live;
  bool settled = false;  ///< the files are as a replica has them
};

/// Thread-safe. What is still held when it goes is given back to the applications.
class RoleChangeLocks {
 public:
  /// Both outlive it.
  RoleChangeLocks(Store& store, MountAccess& access) : store_(store), access_(access) {}

  /// On a primary: takes the write locks, waiting for transactions that are under way until `deadline`. From
  /// then on writers are told BUSY. A database that is not there is none to hold. Errc::busy: somebody does
  /// not end a transaction; see stuck().
  Result<void> hold(const std::string& name, MonotonicTime deadline);
  /// Could not be held, or not become a replica's yet: somebody is in the middle of a transaction. take()
  /// tries it again.
  std::set<std::string> stuck() const EXCLUDES(mutex_);

  /// On a replica that took over: those that were stuck in the process before are so here, too.
  void find_stuck() EXCLUDES(mutex_);

  /// Everything committed is captured and durable, capture has let go of the files: makes them those of a
  /// replica. `fold` lets SQLite itself bring the file at this path (in the backing tree) to what is
  /// committed, without a WAL.
  using Checkpoint = std::function<Result<void>(const std::string& path)>;
  Result<void> become_replicas(Checkpoint checkpoint) EXCLUDES(mutex_);

  /// What its files have is not known: moves them to DATA/lost+found, so that the new primary sends it.
  Result<void> quarantine(const std::string& name) EXCLUDES(mutex_);

  void put(const std::string& name, LockedFiles files) EXCLUDES(mutex_);
  /// Hands the database over; nothing if it is not held. Errc::busy, Errc::deadline: it is stuck, and still
  /// is.
  Result<std::unique_ptr<LockedFiles>> take(const std::string& name) EXCLUDES(mutex_);
  /// Gives everything back to the applications.
  void release() EXCLUDES(mutex_);
  /// The same for what is no database that a replica took up; those that are stuck stay.
  void release_unclaimed() EXCLUDES(mutex_);
  /// Called when the write locks of a database that has a -wal are held, before that is opened or replaced.
  void on_freed(std::function<void(const std::string& name)> freed) { freed_ = std::move(freed); }

 private:
  Result<LockedFiles> try_hold(const std::string& name, MonotonicTime deadline);
  Result<LockedFiles> hold_file(const std::string& name, MonotonicTime deadline);
  Result<LockedFiles> hold_live(const std::string& name, MonotonicTime deadline);
  Result<void> become_replica(const std::string& name, LockedFiles& held, int wait_ms);
  Result<void> note_stuck(const std::string& name);
  Result<void> settle_alone(storage::Database& database, LockedFiles& held);
  std::unique_ptr<LockedFiles> remove(const std::string& name) EXCLUDES(mutex_);

  Store& store_;
  MountAccess& access_;
  Checkpoint checkpoint_;
  std::function<void(const std::string&)> freed_;
  mutable Mutex mutex_;
  std::map<std::string, LockedFiles> held_ GUARDED_BY(mutex_);
  std::set<std::string> stuck_ GUARDED_BY(mutex_);
};

/// Replica::open() for a node that was the primary until now: its clients are connected, what is in `held` is
/// taken up as it is. `held` outlives the replica.
Result<std::unique_ptr<Replica>> open_replica(Store& store, MountAccess& access, ThreadPool& pool,
                                              ReplicaOptions options, RoleChangeLocks& held);
/// The node becomes the primary while the mount serves on: what `replica` received is in SQLite's files,
/// durable, and as a primary's may be. Databases that clients use go to `held`. Instead of stop().
/// Errc::unavailable: the content of a database is not usable; nothing has changed.
Result<void> hand_over(Replica& replica, RoleChangeLocks& held);

/// A primary took over from a process that was changing its role: what that held may have been changed beside
/// the mount, which still shows it as it was. Before the locks that are left on it are given back.
void refresh_held(Store& store, MountAccess& access);

/// A replica's WAL is disposable (decisions/0001), but for the frames up to this one: they are on disk, and
/// the database file does not have all of them yet. Kept in DATA/tmp until it has.
struct RetainedWal {
  sqlite::Salts salts;
  std::uint32_t frames = 0;
};
Result<void> note_retained_wal(Store& store, const std::string& name, const RetainedWal& wal);
Result<std::optional<RetainedWal>> retained_wal(const Store& store, const std::string& name);
/// Before the node's new role is noted: a loss of power must not bring back the WALs that a replica replaced
/// or removed, which count on a primary, nor journals that are done with, which have no place on a replica.
Result<void> sync_names(Store& store);
/// Before a mount: nobody has the files open. Brings those frames to the database files with `fold`, see
/// RoleChangeLocks.
Result<void> checkpoint_retained_wals(Store& store, const RoleChangeLocks::Checkpoint& checkpoint);

}  // namespace sluice::storage
