#include "server/roles/role_change.h"

#include <sys/statvfs.h>

#include "base/log.h"
#include "server/roles/former_primary.h"
#include "storage/recovery/containment.h"
#include "storage/recovery/file_set.h"
#include "storage/recovery/missing_databases.h"
#include "storage/recovery/renames.h"
#include "storage/recovery/role_change_locks.h"
#include "storage/recovery/unlogged_commits.h"
#include "storage/replica/replica.h"
#include "storage/sqlite/journal.h"
#include "storage/tree/placement.h"

namespace sluice::server {

Result<void> begin_epoch(storage::Store& store, Epoch epoch, storage::EpochStart start) {
  const auto lineage = store.epochs().lineage();
  if (lineage->number() == epoch && lineage->epochs.back().primary == store.node_id()) return {};
  return store.epochs().begin({epoch, 0, store.node_id(), start}, store.log_ends());
}

bool has_space(const std::string& directory) {
  constexpr std::uint64_t kMinFreeBytes = 1u << 20;
  struct statvfs disk{};
  return ::statvfs(directory.c_str(), &disk) != 0 || disk.f_bavail * disk.f_frsize >= kMinFreeBytes;
}

namespace {

/// False if the journal's effect on the database cannot be determined.
Result<bool> roll_back(storage::Store& store, const std::string& path) {
  FileSystem& fs = store.fs();
  TRY_ASSIGN(const bool there, file_exists(fs, path));
  TRY_ASSIGN(const bool wal, file_exists(fs, path + "-wal"));
  TRY_ASSIGN(const auto journal, fs.open(path + "-journal", {}));
  TRY_ASSIGN(const bool content, sqlite::journal_has_content(*journal));
  if (!content) return true;
  if (!there || wal) return false;
  TRY(storage::merge_file_set(store, path));
  return true;
}

// A replica has a primary's journal only if a client had it open from the demotion until the node ended (see
// RoleChangeLocks). It is either inactive (journal_mode=PERSIST) or hot. The replay removes the journals of
// the replica's own clients.
Result<void> roll_back_journals(storage::Store& store) {
  FileSystem& fs = store.fs();
  for (const auto& database : store.list()) {
    const std::string path = store.backing_path(database->name());
    TRY_ASSIGN(const bool journal, file_exists(fs, path + "-journal"));
    if (!journal || database->deleted() || storage::Placement{store}.has_client_journal(database->name()))
      continue;
    const Result<bool> done = roll_back(store, path);
    if (done.has_error()) LOG_WARN("{}: {}", database->name(), done.error().message);
    if (done.has_error() || !*done) continue;  // the replay quarantines the database
    TRY(unlink_if_exists(fs, path + "-journal"));
    TRY(fs.sync_directory(parent_directory(path)));
  }
  return {};
}

Result<void> checkpoint_replica_wals(storage::Store& store) {
  for (const auto& database : store.list()) {
    if (database->deleted()) continue;
    const std::string path = store.backing_path(database->name());
    TRY_ASSIGN(const bool exists, file_exists(store.fs(), path));
    const Result<void> merged = exists ? storage::merge_file_set(store, path)
                                       : Result<void>(make_error(Errc::not_found, "its file is missing"));
    if (merged.has_value()) continue;
    if (storage::affects_whole_node(merged.error())) return merged.error();
    LOG_ERROR("{}: {}", database->name(), merged.error().message);
    TRY(store.withhold(database->name()));
  }
  return {};
}

Result<void> run_step(storage::Store& store, storage::RecoveryStep step, storage::Role role,
                      const std::map<std::string, Error>& refused) {
  using Step = storage::RecoveryStep;
  switch (step) {
    case Step::save_unlogged_commits:
      return storage::keep_unlogged_commits(store);
    case Step::checkpoint_retained_wals:
      return storage::checkpoint_retained_wals(store);
    case Step::drop_retained_wal_markers:
      return store.markers().remove_all(storage::Marker::retained_wal);
    case Step::roll_back_journals:
      return roll_back_journals(store);
    case Step::convert_former_primary:
      return leave_primary_role(store, refused);
    case Step::replay_logs:
      LOG_INFO("this data directory was last a replica's; preparing its databases for a primary");
      TRY(storage::Replica::recover(store));
      return storage::complete_renames(store);
    case Step::replay_logs_if_space:
      return storage::Replica::recover(store, true);
    case Step::checkpoint_replica_wals:
      return checkpoint_replica_wals(store);
    case Step::remove_life_file:
      return unlink_if_exists(store.fs(), store.data_dir() + std::string(storage::kLifeFile));
    case Step::sync_directories:
      return storage::sync_names(store);
    case Step::require_free_space:
      if (has_space(store.data_dir())) return {};
      return make_error(Errc::no_space, store.data_dir() + " is full");
    case Step::record_role:
      storage::end_rename(store);  // a demotion has set aside the files of a rename that was not logged
      if (role == storage::Role::primary) {
        TRY(storage::drop_incomplete_renames(store));
        TRY(storage::withhold_missing_databases(store));
        TRY(store.markers().remove_all(storage::Marker::client_journal));  // a primary plays journals back
      } else {
        // Such a database is repaired by now, or counts as refused or unclean, and so gets a snapshot.
        TRY(store.markers().remove_all(storage::Marker::foreign_change));
      }
      return store.set_last_role(role);
  }
  return make_error(Errc::internal, "unknown recovery step");
}

}  // namespace

Result<storage::RecoveryPlan> prepare_role(storage::Store& store, storage::RecoveryTrigger trigger,
                                           std::optional<storage::Role> role,
                                           const std::map<std::string, Error>& refused) {
  TRY_ASSIGN(auto plan,
             storage::plan_recovery({trigger, store.last_role(), role, store.machine_restarted()}));
  for (const storage::RecoveryStep step : plan.steps) TRY(run_step(store, step, plan.role, refused));
  return plan;
}

}  // namespace sluice::server
