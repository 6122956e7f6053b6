#include "fuse/capture/lost_databases.h"

#include "base/log.h"
#include "base/parallel.h"
#include "fuse/capture/recovery.h"
#include "storage/recovery/primary_files.h"

namespace sluice::fuse {
namespace {

/// Errc::unavailable if the files do not continue the log. The marker of a foreign change overrules `stop`.
Result<void> require_logged_content(storage::Store& store, storage::Database& database,
                                    storage::LastStop stop) {
  TRY_ASSIGN(const bool was_changed,
             store.markers().exists(storage::Marker::foreign_change, database.name()));
  TRY_ASSIGN(const auto state, storage::reconcile_with_log(
                                   store, database, was_changed ? storage::LastStop::foreign_change : stop));
  if (state == storage::FileState::unrelated)
    return make_error(Errc::unavailable, "its files do not continue its change log");
  if (state == storage::FileState::rolled_forward)
    LOG_WARN("{}: its files were behind its change log; rolled them forward to {}", database.name(),
             database.pos());
  return {};
}

Result<void> check_files(storage::Store& store, storage::Database& database, const CleanStop& last_run) {
  const std::string& name = database.name();
  TRY_ASSIGN(const bool was_changed, store.markers().exists(storage::Marker::foreign_change, name));
  if (was_changed) return require_logged_content(store, database, storage::LastStop::other);
  if (last_run.was_removed_offline(store, name))
    return make_error(Errc::unavailable, "its file disappeared while the node was stopped");
  TRY_ASSIGN(const bool exists, file_exists(store.fs(), store.backing_path(name)));
  if (!exists) return {};  // a client has deleted it
  // A marker precedes every write of a client that neither a WAL nor a journal records.
  TRY_ASSIGN(const bool has_marker, store.markers().exists(storage::Marker::rescan, name));
  if (has_marker) return {};
  TRY_ASSIGN(const bool sync_failed, store.markers().exists(storage::Marker::sync_failed, name));
  if (sync_failed) return {};

  const bool closed_cleanly = last_run.closed_cleanly(name);
  if (!last_run.may_have_changed(store, name)) {
    if (closed_cleanly) return {};
    const Result<bool> is_current = storage::has_last_change_set(store, database);
    if (is_current.has_value() && *is_current) return {};
  }
  using storage::LastStop;
  LastStop stop = !closed_cleanly && store.machine_restarted() ? LastStop::power_failure : LastStop::other;
  if (closed_cleanly && !last_run.left_wal(name)) stop = LastStop::clean_without_wal;
  return require_logged_content(store, database, stop);
}

}  // namespace

std::map<std::string, Error> find_lost_databases(storage::Store& store,
                                                 const std::map<std::string, Error>& in_use) {
  const CleanStop last_run = read_clean_stop(store);
  const auto databases = store.list();
  Mutex mutex{"find_lost_databases"};
  std::map<std::string, Error> lost;
  run_in_parallel(databases.size(), [&](std::size_t i) {
    storage::Database& database = *databases[i];
    if (database.deleted() || in_use.contains(database.name())) return;
    const Result<void> checked = check_files(store, database, last_run);
    MutexLock lock(mutex);
    if (checked.has_error()) lost.emplace(database.name(), checked.error());
  });
  return lost;
}

Result<void> release_restored_databases(storage::Store& store) {
  return store.release_withheld([&store](storage::Database& database) {
    if (database.deleted() ||
        require_logged_content(store, database, storage::LastStop::clean_without_wal).has_error())
      return false;
    // The logged WAL position may not describe these files.
    return store.markers().create(storage::Marker::rescan, database.name()).has_value();
  });
}

}  // namespace sluice::fuse
