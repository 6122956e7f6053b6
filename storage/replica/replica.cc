#include "storage/replica/replica.h"

#include <fcntl.h>

#include <algorithm>
#include <map>

#include "base/log.h"
#include "base/name_locks.h"
#include "base/os.h"
#include "base/parallel.h"
#include "base/scheduler.h"
#include "storage/recovery/containment.h"
#include "storage/recovery/missing_databases.h"
#include "storage/recovery/renames.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/recovery/unlogged_commits.h"
#include "storage/replica/replica_database.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/manifest_applier.h"
#include "storage/wal/fresh_wal.h"

namespace sluice::storage {
namespace {

/// A backfill that readers hold back is tried again after this many idle times.
constexpr int kRetryFactor = 5;
/// The same for a private WAL, whose commits no client sees until then.
constexpr auto kBlockedPause = std::chrono::milliseconds(25);

/// An unconverted primary's WALs may hold commits that are not in the log.
Result<void> quarantine_primary_files(const Placement& placement) {
  for (const auto& database : placement.store.list()) {
    if (database->deleted()) continue;
    TRY_ASSIGN(const std::string moved, placement.quarantine(database->name(), "primary"));
    if (!moved.empty()) {
      LOG_WARN("{}: this node was the primary; its copy was moved to {}, a snapshot is needed",
               database->name(), moved);
    }
  }
  return {};
}

/// Moves the files first, so that after a crash in between the damaged log triggers this again.
Result<void> replace_damaged(const Placement& placement) {
  for (const auto& [name, error] : placement.store.damaged()) {
    TRY(add_missing_databases(placement.store, {name}));
    TRY_ASSIGN(const std::string files, placement.quarantine(name, "damaged"));
    TRY_ASSIGN(const std::string log, placement.store.quarantine_log(name));
    LOG_ERROR("{}: {}; moved to {}{}, a snapshot is needed", name, error.message, log,
              files.empty() ? "" : " and " + files);
  }
  return {};
}

bool has_idle_wal(const Store& store, const Database& database) {
  const auto wal =
      read_file(store.fs(), store.backing_path(database.name()) + "-wal", sqlite::kWalHeaderSize);
  return wal.has_value() && std::ranges::equal(*wal, make_idle_wal_header(database.page_size()).bytes);
}

/// Takes shortcuts, because there can be thousands of databases and most need no replay.
Result<void> recover_one(const Placement& placement, Database& database, bool may_lack_space) {
  if (!database.deleted()) TRY(placement.clear_side_names(database.name()));
  TRY_ASSIGN(const bool unlogged,
             placement.store.markers().exists(Marker::unlogged_commits, database.name()));
  TRY_ASSIGN(const bool done, unlogged ? Result<bool>(false) : is_recorded(placement.store, database));
  if (done && placement.stays_without_wal(database.name())) {
    TRY(placement.remove_wal(database.name()));
  } else if (done) {
    if (!has_idle_wal(placement.store, database))
      TRY(placement.reset_wal_only(database.name(), database.page_size()));
    TRY(placement.empty_wal_index(database.name()));
  } else {
    TRY_ASSIGN(const auto recovered, recover_database(placement, database));
    if (recovered.lacks_space)
      return may_lack_space && !unlogged ? Result<void>() : make_error(Errc::no_space, recovered.why);
  }
  if (unlogged) TRY(forget_unlogged_commits(placement.store, database.name()));
  return placement.store.markers().remove_unsynced(Marker::sync_failed, database.name());
}

class StoreReplica final : public Replica, private RenameCompleter {
 public:
  StoreReplica(Store& store, MountAccess& access, ThreadPool& pool, const ReplicaOptions& options,
               RoleChangeLocks* held)
      : store_(store),
        pool_(pool),
        idle_time_(std::chrono::milliseconds(options.idle_checkpoint_ms)),
        wal_index_process_(options.start_wal_index_process && !access.passthrough()
                               ? std::make_unique<WalIndexProcess>(options.start_wal_index_process)
                               : nullptr),
        open_databases_(std::make_shared<OpenDatabases>(options.max_open)),
        context_{store,
                 access,
                 pool,
                 options,
                 wal_index_process_.get(),
                 held,
                 open_databases_,
                 [this](const std::string& name) { timer_->reschedule(name, deadline_in(idle_time_)); },
                 [this](const std::string& name) { timer_->schedule(name, deadline_in(kBlockedPause)); }},
        timer_(std::make_shared<Scheduler>(
            "idle-checkpoint", 1, [this](const std::string& name) { post_idle_checkpoint(name); })) {}

  ~StoreReplica() override { stop(); }

  Result<void> open_all() {
    for (const auto& database : store_.list()) {
      const auto opened = open_one(database);
      if (!opened.has_error()) continue;
      // A transaction from before a demotion, or from before a hot restart, is still open. database()
      // retries.
      const bool stuck = context_.held != nullptr && context_.held->stuck().contains(database->name());
      const bool writing = context_.options.resume && opened.error().code == Errc::busy;
      if (!stuck && !writing) {
        if (affects_whole_node(opened.error())) return opened.error();
        // The locks of a demoted primary's database are gone, and its clients could commit.
        if (context_.held != nullptr) TRY(context_.held->quarantine(database->name()));
      }
      LOG_WARN("{}: cannot be opened yet: {}", database->name(), opened.error().message);
    }
    return {};
  }

  Result<std::shared_ptr<ReplicaDatabase>> database(const std::string& name) override {
    TRY_ASSIGN(auto opened, lock_and_open(name));
    return std::shared_ptr<ReplicaDatabase>(std::move(opened));
  }

  std::vector<std::shared_ptr<ReplicaDatabase>> list() const override {
    const auto all = all_open();
    return {all.begin(), all.end()};
  }

  std::shared_ptr<ReplicaDatabase> find_open(const std::string& name) const override {
    MutexLock lock(mutex_);
    const auto it = databases_.find(name);
    return stopped_ || it == databases_.end() ? nullptr : it->second;
  }

  EpochStore* epochs() override { return &store_.epochs(); }
  ManifestFile* manifest_file() override { return &store_.manifest_file(); }
  Store* store() override { return &store_; }

  Result<void> apply_manifest(const ManifestUpdate& update, Epoch epoch) override {
    TRY_ASSIGN(const auto pass, store_.epochs().enter(epoch));  // I4
    ManifestApplier applier(context_.placement(), [this] { ++manifest_steps_; });
    applier.apply(update);
    if (applier.lacks_space() && !manifest_lacks_space_.exchange(true))
      LOG_ERROR("the disk is full; the primary's directories and links wait for space");
    return {};
  }

  std::uint64_t manifest_steps() const override { return manifest_steps_; }
  bool lacks_space_for_names() const override { return manifest_lacks_space_; }

  Result<void> sync_manifest() override {
    if (manifest_lacks_space_) {
      ManifestApplier applier(context_.placement());
      applier.restore();
      if (applier.lacks_space()) return make_error(Errc::no_space, "the disk is full");
      manifest_lacks_space_ = false;
    }
    return store_.manifest_file().sync();
  }

  Result<void> rename(const std::string& name, const Pos& pos) override {
    const auto renames = store_.manifest().renames();
    const auto listed = std::find_if(renames->rbegin(), renames->rend(), [&](const Rename& rename) {
      return rename.first.pos == pos && rename.to == name;
    });
    if (listed == renames->rend())
      return make_error(Errc::position, fmt::format("the manifest has no rename to {} at {}", name, pos));
    TRY(store_.manifest_file().sync());  // recovery needs the rename
    TRY_ASSIGN(const auto source, lock_and_open(listed->from));
    TRY_ASSIGN(const auto target, lock_and_open(name));
    return target->rename_from(*source, *listed);
  }

  Result<void> discard(const std::string& name, const History& history) override {
    MutexLock opening(opening_.of(name));
    TRY_ASSIGN(const auto database, find(name));
    if (!database) return make_error(Errc::not_found, "no database " + name);
    database->follow(history);
    TRY_ASSIGN(const auto pass, database->admit_discard());  // I4
    TRY(database->quarantine());
    {
      MutexLock lock(mutex_);
      databases_.erase(name);
    }
    TRY(store_.remove_database(name));
    ManifestApplier(context_.placement()).database_removed(name);
    return {};
  }

  Result<void> withhold_failed() {
    auto failed = all_open();
    std::erase_if(failed, [](const auto& one) { return !one->failed(); });
    for (const auto& one : failed) {
      MutexLock opening(opening_.of(one->name()));
      one->stop();
      {
        MutexLock lock(mutex_);
        databases_.erase(one->name());
      }
      TRY(context_.placement().quarantine(one->name(), "unfit"));
      TRY(store_.withhold(one->name()));
    }
    return {};
  }

  /// Opens the database and takes its write locks. Fences its connections if a client keeps one of the locks,
  /// because one client must not prevent a promotion.
  Result<void> lock_out_clients(const std::string& name) {
    // Without a primary, nothing else retries a database that was stuck.
    MutexLock opening(opening_.of(name));
    TRY_ASSIGN(const auto database, find_or_open(name));
    const Result<void> locked = context_.options.restores_rollback_mode && database->is_kept_in_wal_mode()
                                    ? make_error(Errc::busy, "a client keeps it in WAL mode")
                                    : database->take_write_locks();
    if (!locked.has_error() || locked.error().code != Errc::busy) return locked;
    LOG_WARN("{}: a client holds a lock that the promotion needs; fencing the connections", name);
    const Result<void> recovered = database->fence_and_recover();
    {
      MutexLock lock(mutex_);
      databases_.erase(name);
    }
    TRY(recovered);
    TRY_ASSIGN(const auto reopened, find_or_open(name));
    return reopened->take_write_locks();
  }

  Result<void> hand_over(RoleChangeLocks& held, Incomplete incomplete) override {
    const Result<void> renamed = complete_renames(store_, *this);
    if (renamed.has_error() && incomplete == Incomplete::refuse)
      return make_error(Errc::unavailable, "this node cannot complete a rename: " + renamed.error().message);
    if (renamed.has_error())
      LOG_ERROR("this node becomes the primary although it could not complete a rename: {}",
                renamed.error().message);
    const auto stored = store_.list();
    for (const auto& one : stored) {  // a promotion that is certain to fail must not fence any connection
      TRY_ASSIGN(const auto known, find(one->name()));
      if (known && known->failed() && incomplete == Incomplete::refuse) return unusable(one->name());
    }
    TRY(for_each_in_parallel(stored.size(), [&](std::size_t i) -> Result<void> {
      const Result<void> locked = lock_out_clients(stored[i]->name());
      if (!locked.has_error()) return {};
      return make_error(
          Errc::unavailable,
          stored[i]->name() + " is not ready, so this node cannot lead yet: " + locked.error().message);
    }));
    const auto all = all_open();
    for (const auto& database : all)
      if (database->failed() && incomplete == Incomplete::refuse) return unusable(database->name());
    TRY(for_each_in_parallel(all.size(), [&](std::size_t i) { return all[i]->prepare_hand_over(); }));
    ManifestApplier(context_.placement()).restore_former_attributes();
    if (incomplete == Incomplete::withhold) TRY(withhold_failed());
    timer_->join();
    {
      MutexLock lock(mutex_);
      stopped_ = true;
    }
    return for_each_in_parallel(all.size(), [&](std::size_t i) { return all[i]->hand_over(held); });
  }

  void record_positions() override {
    for (const auto& database : all_open())
      if (database->uses_journal()) database->idle_checkpoint();
  }

  void stop() override {
    timer_->join();
    std::vector<std::shared_ptr<LiveReplicaDatabase>> all;
    {
      MutexLock lock(mutex_);
      if (stopped_) return;
      stopped_ = true;
      for (const auto& [name, database] : databases_) all.push_back(database);
    }
    for (const auto& database : all) database->stop();
  }

 private:
  std::vector<std::shared_ptr<LiveReplicaDatabase>> all_open() const {
    MutexLock lock(mutex_);
    std::vector<std::shared_ptr<LiveReplicaDatabase>> all;
    for (const auto& [name, database] : databases_) all.push_back(database);
    return all;
  }

  Result<void> rename(const Rename& listed) override {
    TRY(follow_self(listed.from));
    TRY(follow_self(listed.to));
    return rename(listed.to, listed.first.pos);
  }

  Result<void> delete_source(const Rename& listed) override {
    TRY_ASSIGN(const auto source, follow_self(listed.from));
    return source->delete_source(listed);
  }

  /// Admits the changes that a candidate makes to its own copy.
  Result<std::shared_ptr<LiveReplicaDatabase>> follow_self(const std::string& name) {
    TRY_ASSIGN(auto database, lock_and_open(name));
    database->follow({store_.epochs().promised(), store_.node_id(), database->logged(), {}, {}});
    return database;
  }

  Result<std::shared_ptr<LiveReplicaDatabase>> lock_and_open(const std::string& name) {
    MutexLock opening(opening_.of(name));
    return find_or_open(name);
  }

  static Result<void> unusable(const std::string& name) {
    return make_error(Errc::unavailable,
                      name +
                          ": this node has no complete copy and cannot lead; start another member, or lead "
                          "without it by `sluice cluster promote --force`");
  }

  Result<std::shared_ptr<LiveReplicaDatabase>> find(const std::string& name) {
    MutexLock lock(mutex_);
    if (stopped_) return make_error(Errc::cancelled, "the replica is stopped");
    const auto it = databases_.find(name);
    return it == databases_.end() ? nullptr : it->second;
  }

  /// The caller holds opening_.of(name).
  Result<std::shared_ptr<LiveReplicaDatabase>> find_or_open(const std::string& name) {
    TRY_ASSIGN(auto known, find(name));
    if (known) return known;
    TRY_ASSIGN(const auto database, store_.open_database(name));
    return open_one(database);
  }

  Result<std::shared_ptr<LiveReplicaDatabase>> open_one(const std::shared_ptr<Database>& database) {
    auto opened = std::make_shared<LiveReplicaDatabase>(context_, database);
    TRY(opened->open());
    {
      MutexLock lock(mutex_);
      if (!stopped_) {
        databases_[database->name()] = opened;
        return opened;
      }
    }
    opened->stop();
    return make_error(Errc::cancelled, "the replica is stopped");
  }

  void post_idle_checkpoint(const std::string& name) {
    std::shared_ptr<LiveReplicaDatabase> database;
    {
      MutexLock lock(mutex_);
      const auto it = databases_.find(name);
      if (it == databases_.end()) return;
      database = it->second;
    }
    pool_.post([database, timer = timer_, pause = kRetryFactor * idle_time_] {
      if (!database->idle_checkpoint()) timer->schedule(database->name(), deadline_in(pause));
    });
  }

  Store& store_;
  ThreadPool& pool_;
  const Duration idle_time_;
  const std::unique_ptr<WalIndexProcess> wal_index_process_;
  const std::shared_ptr<OpenDatabases> open_databases_;
  ReplicaContext context_;
  std::atomic<std::uint64_t> manifest_steps_{0};
  std::atomic<bool> manifest_lacks_space_{false};  ///< changes under the manifest's tree mutex
  NameLocks opening_{"Replica.opening"};           ///< held during disk I/O, unlike mutex_
  mutable Mutex mutex_{"Replica"};
  std::map<std::string, std::shared_ptr<LiveReplicaDatabase>> databases_ GUARDED_BY(mutex_);
  bool stopped_ GUARDED_BY(mutex_) = false;
  /// Declared last, because its thread uses the other members. Pool tasks may keep it alive longer.
  std::shared_ptr<Scheduler> timer_;
};

}  // namespace

ReplicaListener& ReplicaListener::none() {
  static ReplicaListener listener;
  return listener;
}

Result<void> Replica::recover(Store& store, bool may_lack_space) {
  const Placement placement{store, nullptr};
  if (store.last_role() == Role::primary) TRY(quarantine_primary_files(placement));
  const auto all = store.list();
  // After a reboot, the WAL and the wal-index cannot be trusted.
  const bool as_left = may_lack_space && !store.machine_restarted();
  TRY(for_each_in_parallel(all.size(), [&](std::size_t i) {
    return quarantine_on_failure(store, all[i]->name(), recover_one(placement, *all[i], as_left));
  }));
  TRY(store.set_last_role(Role::replica));
  return store.note_recovered();
}

void Replica::find_inherited_locks(const Store& store, MountAccess& access, LockedDatabases& locked) {
  for (const auto& database : store.list())
    if (LiveFiles::has_inherited_write_locks(access, database->name())) locked.add(database->name());
}

Result<std::unique_ptr<Replica>> Replica::open(Store& store, MountAccess& access, ThreadPool& pool,
                                               const ReplicaOptions& options, RoleChangeLocks* held) {
  if (store.last_role() == Role::primary) {
    TRY(quarantine_primary_files({store, &access}));
    TRY(store.set_last_role(Role::replica));
  }
  TRY(replace_damaged({store, &access}));
  // The first direct open needs the root's lock in the kernel. Later, a forwarded rename can hold that lock
  // while it waits for this replica.
  if (access.serves_locks())
    ignore_error(access.open_directly(to_hex(random_u64()), O_RDONLY), "the name does not exist");
  auto replica = std::make_unique<StoreReplica>(store, access, pool, options, held);
  TRY(replica->open_all());
  return std::unique_ptr<Replica>(std::move(replica));
}

}  // namespace sluice::storage
