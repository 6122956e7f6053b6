#include "server/roles/node_roles.h"

#include <sys/stat.h>

#include <algorithm>
#include <cstdlib>
#include <thread>

#include "base/check.h"
#include "base/log.h"
#include "fuse/files/virtual_file.h"
#include "server/backup/node_backup.h"
#include "server/roles/role_change.h"
#include "storage/sqlite/wal_format.h"
#include "storage/tree/manifest/manifest_format.h"
#include "storage/tree/ordinary_files.h"
#include "storage/wal/write_stop.h"

namespace sluice::server {
namespace {

/// Time that clients get to finish their transactions during a voluntary demotion.
constexpr auto kGrace = std::chrono::seconds(5);
/// Replaces kGrace once a stopping node has stopped writes, because its successor is waiting for the lease.
constexpr auto kStoppingGrace = std::chrono::milliseconds(500);
/// Lock wait per database, so that one busy database does not delay locking the others.
constexpr auto kSlice = std::chrono::milliseconds(50);
/// Time reserved before the deadline to stop the remaining writers by force.
constexpr auto kForce = std::chrono::milliseconds(200);

constexpr auto kSpaceRetry = std::chrono::milliseconds(200);

bool may_exist(FileSystem& fs, const std::string& path) {
  const auto exists = file_exists(fs, path);
  return exists.has_error() || *exists;
}

// Passthrough writes continue after the process has exited, and its write locks end with it. This fences the
// connections of every open database, starting with the `stuck` ones. The WALs keep their commits.
void disconnect_all_clients(fuse::Mount& mount, const std::set<std::string>& stuck) {
  const auto disconnect = [&mount](const std::string& name) {
    ignore_error(mount.access().supersede(name, [] { return Result<void>(); }),
                 "the process is about to exit");
  };
  for (const std::string& name : stuck) disconnect(name);
  for (const std::string& name : mount.databases_in_use()) disconnect(name);
}

}  // namespace

void NodeRoles::begin(std::shared_ptr<ServingRole> role) {
  MutexLock lock(state_mutex_);
  CHECK(role_ == nullptr && role != nullptr);
  role_ = std::move(role);
}

void NodeRoles::attach(fuse::Mount& mount) {
  if (held_) return;
  mount_ = &mount;
  storage::RoleChangeLocks::Hooks hooks;
  hooks.freed = [this](const std::string& name) {
    const Result<void> thawed = storage::set_immutable(parts_.store.backing_path(name) + "-wal", false);
    if (thawed.has_error() && thawed.error().code != Errc::not_found) LOG_ERROR("{}", thawed.error().message);
  };
  hooks.has_primary = [this] {
    const auto following = replica();
    return following != nullptr && following->connected();
  };
  held_ = std::make_unique<storage::RoleChangeLocks>(parts_.store, mount.access(), std::move(hooks));
}

storage::RoleChangeLocks& NodeRoles::find_stuck(fuse::Mount& mount) {
  attach(mount);
  held_->find_stuck();
  return *held_;
}

void NodeRoles::serve(fuse::Mount& mount) {
  attach(mount);
  leading_ = now()->role() == storage::Role::primary;
  if (parts_.lease_state != nullptr)
    parts_.lease_state->set_writable(leading_ && !parts_.lease_state->frozen());
  become(now());
}

std::shared_ptr<ServingRole> NodeRoles::now() const {
  MutexLock lock(state_mutex_);
  return role_;
}

std::shared_ptr<PrimaryRole> NodeRoles::primary() const {
  return std::dynamic_pointer_cast<PrimaryRole>(now());
}
std::shared_ptr<ReplicaRole> NodeRoles::replica() const {
  return std::dynamic_pointer_cast<ReplicaRole>(now());
}

std::optional<RunPeriod> NodeRoles::run_period() const {
  const std::shared_ptr<PrimaryRole> role = primary();
  if (role == nullptr || stop_by_.load() != MonotonicTime::max() || !is_leading()) return std::nullopt;
  return RunPeriod{.epoch = role->epoch(), .ends = lease_expires_};
}

void NodeRoles::become(std::shared_ptr<ServingRole> role) {
  if (changed_) changed_(role);
  {
    MutexLock lock(state_mutex_);
    role_.swap(role);
  }
  for (const std::string_view name : {fuse::kPrimaryName, fuse::kLagName})
    mount_->invalidate_virtual(std::string(name));
}

// ---- Stopping writers (I6) ----

void NodeRoles::stop_commits() {
  if (leading_) {
    stop_writes(system_clock().now() + kGrace);
    CHECK(!leading_);  // I7
  }
  if (const auto following = replica()) following->end_forwarding();
}

// Returns the databases that have WAL frames or a journal, left by a crashed client or a persistent WAL. No
// new client can write them, because opens are being held back.
std::set<std::string> NodeRoles::unclean_databases() const {
  std::set<std::string> names;
  for (const auto& database : parts_.store.list()) {
    const std::string path = parts_.store.backing_path(database->name());
    struct stat wal{};
    const bool frames = confined::stat_regular(parts_.store.fs().locate(path + "-wal"), wal) == 0 &&
                        wal.st_size > static_cast<off_t>(sqlite::kWalHeaderSize);
    if (!database->deleted() && (frames || may_exist(parts_.store.fs(), path + "-journal")))
      names.insert(database->name());
  }
  return names;
}

/// Takes the write locks of all open databases. Returns false if some are still busy at the deadline;
/// RoleChangeLocks::stuck() lists them.
bool NodeRoles::hold_all(bool include_unclean) {
  for (;;) {
    held_->release_renamed_or_removed();
    std::set<std::string> names = mount_->databases_in_use();
    names.merge(held_->stuck());  // a client may have closed, renamed or removed it since
    if (include_unclean) names.merge(unclean_databases());
    const bool all = std::count_if(names.begin(), names.end(), [this](const std::string& name) {
                       return held_->hold(name, system_clock().now() + kSlice).has_error();
                     }) == 0;
    if (all) return true;
    if (system_clock().now() + kForce >= stop_by_.load()) return false;
  }
}

// Makes the WAL immutable where a write transaction is still open, so that it cannot commit.
void NodeRoles::freeze_stuck() {
  if (parts_.lease_state != nullptr) parts_.lease_state->set_frozen(true);
  const bool native = mount_->io_path() == fuse::IoPath::native;
  for (const std::string& name : held_->stuck()) {
    LOG_WARN("{}: a process still has an open write transaction; its commit will fail", name);
    const std::string wal = parts_.store.backing_path(name) + "-wal";
    // Without a passthrough WAL, the client's writes are FUSE requests, which the mount rejects.
    if (!native || !may_exist(parts_.store.fs(), wal)) continue;
    const Result<void> frozen = storage::set_immutable(wal, true);
    if (!frozen.has_error() || frozen.error().code == Errc::not_found) continue;
    // A write that has already entered the kernel can still reach a revoked WAL, so capture cannot tell which
    // commit is the last. The next process recovers the WAL.
    disconnect_all_clients(*mount_, held_->stuck());
    give_up(
        name + " cannot become a replica while it is locked (grant CAP_LINUX_IMMUTABLE, or use --io plain)",
        frozen.error());
  }
}

Result<void> NodeRoles::check_writers_can_stop() {
  constexpr auto kLockWait = std::chrono::seconds(2);
  if (mount_->io_path() != fuse::IoPath::native ||
      storage::can_be_immutable(parts_.store.tmp_dir()).has_value())
    return {};
  const auto is_free = [this](const std::string& name) {
    MutexLock lock(stop_mutex_);  // without waiting for the database, so that stop_writes() is not delayed
    storage::RoleChangeLocks probe(parts_.store, mount_->access());
    return !leading_ || probe.hold(name, system_clock().now()).has_value();
  };
  for (const std::string& name : mount_->databases_in_use()) {
    const MonotonicTime deadline = system_clock().now() + kLockWait;
    while (may_exist(parts_.store.fs(), parts_.store.backing_path(name) + "-wal") && !is_free(name)) {
      if (system_clock().now() >= deadline)
        return make_error(Errc::unsupported, "a connection keeps " + name +
                                                 " locked, and the primary cannot stop its writes; close it, "
                                                 "or give the primary CAP_LINUX_IMMUTABLE or --io plain");
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
  }
  return {};
}

// Unfreezes WALs that were frozen while no process served (SharedLeaseState). The write locks are held.
Result<void> NodeRoles::thaw() {
  return parts_.lease_state != nullptr ? parts_.lease_state->thaw(parts_.store.fs_dir(), held_->stuck())
                                       : Result<void>();
}

void NodeRoles::stop_writes(MonotonicTime deadline) {
  ++stops_;
  for (MonotonicTime by = stop_by_.load(); deadline < by && !stop_by_.compare_exchange_weak(by, deadline);) {
  }
  parts_.application->wake();  // I20
  MutexLock lock(stop_mutex_);
  if (leading_) {
    const auto role = primary();
    CHECK(role != nullptr);
    // The replicas' transactions get half of the time, so that the local ones can still finish.
    const MonotonicTime began = system_clock().now();
    role->end_forwarding([&] { return began + (stop_by_.load() - kForce - began) / 2; });
    // A waiting change locks its directory, where hold_all() opens files.
    role->limit_tree_changes(std::min<Duration>(kGrace, stop_by_.load() - kForce - system_clock().now()) / 4);
    // hold_all() keeps the lock of one database while it waits for the next, whose writer may need the first.
    const MonotonicTime draining = system_clock().now();
    mount_->drain_transactions([&] {
      return system_clock().now() >=
             draining + std::min<Duration>(kGrace, stop_by_.load() - kForce - draining) / 4;
    });
    mount_->hold_back_writers(true, stop_by_.load() - kForce);
    hold_all(false);
    // A copy gets the same time to end as a transaction.
    while (role->capture().has_open_copy() && system_clock().now() + kSlice + kForce < stop_by_.load())
      std::this_thread::sleep_for(kSlice);
    // Further changes of names and files wait for the next primary. The call below waits for those that have
    // begun.
    role->capture().refuse_tree_changes();
    mount_->hold_back_writers(
        true, std::min<MonotonicTime>(stop_by_.load() - kForce, system_clock().now() + kGrace / 2));
    role->refuse_waiting();  // a commit waiting for a quorum holds SQLite's write lock
    role->capture().refuse_commits(true);
    const bool all = hold_all(false);  // a database may have been created in the meantime
    if (!all) freeze_stuck();
    leading_ = false;
    if (parts_.lease_state != nullptr) parts_.lease_state->set_writable(false);
    LOG_INFO("clients can no longer write");
    role->publish_open_files();
  }
  stop_by_ = MonotonicTime::max();
}

// ---- Role changes ----

Result<void> NodeRoles::follow(const std::optional<cluster::PrimaryInfo>& primary_info) {
  MutexLock lock(change_mutex_);
  if (ended_) return make_error(Errc::cancelled, "the node is stopping");
  // Until it leads its epoch, the lease holder may lack this node's data and must not be used as a source.
  if (primary_info) {
    parts_.backup->cancel_recovery();
    const bool another = parts_.store.epochs().promised() < primary_info->epoch;
    if (const auto following = replica(); following && another) following->end_forwarding();
    TRY(parts_.store.epochs().promise(primary_info->epoch));
  }
  if (primary() != nullptr) return step_down(primary_info);
  const auto role = replica();
  CHECK(role != nullptr && !leading_);  // I6
  role->follow(primary_info);
  become(role);
  return {};
}

Result<void> NodeRoles::lead(Epoch epoch, storage::Incomplete incomplete, storage::EpochStart start) {
  MutexLock lock(change_mutex_);
  if (ended_) return make_error(Errc::cancelled, "the node is stopping");
  if (primary() != nullptr) TRY(step_down(std::nullopt));  // changes captured so far belong to the old epoch
  return step_up(epoch, incomplete, start);
}

// Readers continue throughout; writers get SQLITE_BUSY, or wait if the mount serves locks.
//   1. Take SQLite's write locks (stop_writes).
//   2. Switch the mount to the write guard.
//   3. Capture, sync and send the remaining commits.
//   4. Convert the files to replica form and record the role.
//   5. The replica adopts the files and locks, and follows the new primary.
Result<void> NodeRoles::step_down(const std::optional<cluster::PrimaryInfo>& primary_info) {
  const auto before = primary();
  CHECK(before != nullptr);
  stop_writes(system_clock().now() + kGrace);
  CHECK(!leading_);  // I6: capture ends only after the writers have stopped
  // Writers are held back already. This call waits for the renames that began before refuse_commits(), so
  // that hold_all() sees the final names.
  mount_->hold_back_writers(true);
  {
    MutexLock lock(stop_mutex_);
    stop_by_ =
        system_clock().now() + (parts_.stopping.load() ? kStoppingGrace : std::chrono::milliseconds(kGrace));
    hold_all(true);
    stop_by_ = MonotonicTime::max();
  }
  const auto next = std::make_shared<ReplicaRole>(parts_);
  next->serve_connected(nullptr);
  mount_->exchange_observer(next->observer());
  const std::set<std::string> unclean = before->hand_over(held_->stuck());
  // Point of no return: capture has released the databases.
  Result<void> changed = make_replicas(unclean);
  if (!changed.has_error()) changed = next->serve(mount_->access(), false, held_.get());
  if (changed.has_error()) give_up("the node cannot become a replica", changed.error());
  CHECK(parts_.store.last_role() == storage::Role::replica);  // before the first change set arrives
  held_->release_unclaimed();
  next->follow(primary_info);
  become(next);
  mount_->hold_back_writers(false);
  LOG_INFO("this node is a replica now; primary: {}",
           primary_info ? primary_info->hostname + " (" + primary_info->url + ")" : "unknown");
  return {};
}

/// Converts the locked databases to replicas and quarantines the `unclean` ones, which hold uncaptured
/// changes. On a full disk it retries until there is space; clients can read but not write meanwhile.
Result<void> NodeRoles::make_replicas(std::set<std::string> unclean) {
  const auto try_it = [&]() -> Result<void> {
    TRY(thaw());
    for (; !unclean.empty(); unclean.erase(unclean.begin())) TRY(held_->quarantine(*unclean.begin()));
    TRY(held_->become_replicas());
    TRY(prepare_role(parts_.store, storage::RecoveryTrigger::role_change, storage::Role::replica));
    return {};
  };
  for (bool logged = false;; logged = true) {
    Result<void> made = try_it();
    if (!made.has_error() || made.error().code != Errc::no_space || parts_.stopping.load()) return made;
    if (!logged) LOG_ERROR("demotion to replica is waiting for free disk space: {}", made.error().message);
    std::this_thread::sleep_for(kSpaceRetry);
  }
}

// Readers continue throughout; until the last step, writers get SQLITE_BUSY or wait.
//   1. The replica applies all received changes, syncs its files and write-locks the open databases.
//   2. Record the role and the epoch.
//   3. Recover capture and switch the mount to it.
//   4. Capture the restored databases, so that no node reports that it is ready without them.
//   5. Release the write locks.
Result<void> NodeRoles::step_up(Epoch epoch, storage::Incomplete incomplete, storage::EpochStart start) {
  if (!has_space(parts_.store.data_dir()))
    return make_error(Errc::unavailable, parts_.store.data_dir() + " is full: this node cannot lead");
  TRY(storage::check_has_files(parts_.store));
  const auto before = replica();
  CHECK(before != nullptr && !leading_);
  const unsigned stops = stops_.load();
  before->end_forwarding();  // hold_back_writers() waits for requests that wait for the primary
  mount_->hold_back_writers(true);
  const Result<void> handed = before->hand_over(*held_, incomplete);
  if (handed.has_error()) {
    if (handed.error().code != Errc::unavailable)
      give_up("the node cannot become the primary", handed.error());
    mount_->hold_back_writers(false);
    become(before);
    return handed;
  }
  const auto next = std::make_shared<PrimaryRole>(parts_, epoch, true);
  const Result<void> changed = [&]() -> Result<void> {
    TRY(prepare_role(parts_.store, storage::RecoveryTrigger::role_change, storage::Role::primary));
    TRY(begin_epoch(parts_.store, epoch, start));
    TRY(thaw());
    TRY(next->recover());
    TRY(parts_.before_leading());
    mount_->exchange_observer(next->observer());
    return next->serve(mount_->access());
  }();
  if (changed.has_error()) give_up("the node cannot become the primary", changed.error());
  next->capture_new_databases();
  if (parts_.config.write_modes().serves_locks) {  // the replica's listings omitted unused side files
    std::set<std::string> directories;
    for (const auto& database : parts_.store.list())
      directories.insert(storage::manifest_parent(database->name()));
    for (const std::string& directory : directories) mount_->access().invalidate(directory, 0, 0);
  }
  become(next);
  before->end();
  MutexLock lock(stop_mutex_);
  if (stops_.load() != stops)
    return make_error(Errc::cancelled, "promotion cancelled: writes were stopped during the role change");
  CHECK(primary() == next && parts_.store.last_role() == storage::Role::primary);
  leading_ = true;
  if (parts_.lease_state != nullptr) parts_.lease_state->set_writable(true);
  held_->release();
  next->start_forwarding(mount_->access());
  mount_->hold_back_writers(false);
  parts_.application->wake();
  LOG_INFO("this node is the primary now, in epoch {}", epoch);
  return {};
}

// Exiting is safe at any step: the next process recovers from the state on disk.
void NodeRoles::give_up(const std::string& what, const Error& error) {
  LOG_ERROR("{}: {}; ending the process", what, error.message);
  std::_Exit(EXIT_FAILURE);
}

void NodeRoles::end() {
  MutexLock lock(change_mutex_);
  ended_ = true;
  if (held_) held_->release();
}

}  // namespace sluice::server
