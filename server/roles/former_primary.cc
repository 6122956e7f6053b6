#include "server/roles/former_primary.h"

#include <algorithm>

#include "base/log.h"
#include "base/parallel.h"
#include "fuse/capture/capture.h"
#include "fuse/capture/recovery.h"
#include "server/roles/role_change.h"
#include "storage/divergence/diverged.h"
#include "storage/replica/placement.h"
#include "storage/role/role_change_locks.h"
#include "storage/sqlite/journal.h"

namespace sluice::server {
namespace {

constexpr std::size_t kThreads = 4;

/// A committed transaction may leave its journal behind, empty or with a zeroed header.
Result<bool> is_hot(storage::Store& store, const std::string& journal) {
  TRY_ASSIGN(const auto file, store.fs().open(journal, {}));
  TRY_ASSIGN(const bool hot, sqlite::journal_has_content(*file));
  if (!hot) return false;
  // The super-journal's path is inside the mount. SQLite would not find it, and would treat the transaction
  // as committed.
  TRY_ASSIGN(const auto super, sqlite::read_super_journal_name(*file));
  if (super)
    return make_error(Errc::unsupported,
                      journal + " belongs to an unfinished transaction over several databases");
  return true;
}

/// The marker comes first: once the journal is gone, nothing else tells capture to compare the database.
Result<void> roll_back_hot(storage::Store& store, const std::string& name) {
  TRY(store.markers().create(storage::Marker::rescan, name));
  return checkpoint_wal(store.backing_path(name));
}

Result<void> roll_back(storage::Store& store, const std::string& name) {
  const std::string path = store.backing_path(name);
  TRY_ASSIGN(const bool journal, store.fs().exists(path + "-journal"));
  if (!journal) return {};
  TRY_ASSIGN(const bool hot, is_hot(store, path + "-journal"));
  if (hot) TRY(roll_back_hot(store, name));
  TRY(unlink_if_exists(store.fs(), path + "-journal"));
  return store.fs().sync_directory(parent_directory(path));
}

Result<void> capture_rest(storage::Store& store, Epoch epoch, const std::map<std::string, Error>& refused) {
  TRY_ASSIGN(const auto names, fuse::find_database_files(store));
  for (const std::string& name : names) {
    if (store.is_damaged(name) || refused.contains(name)) continue;
    const Result<void> rolled_back = roll_back(store, name);
    if (rolled_back.has_error())
      LOG_WARN("{}: {}", name, rolled_back.error().message);  // checkpoint_database() finds the journal
  }
  ThreadPool pool("role", kThreads);
  fuse::CaptureOptions options;
  options.epoch = epoch;
  options.refused = refused;
  const auto capture = fuse::Capture::create(store, pool, options);
  const Result<void> recovered = capture->recover();
  capture->stop();
  return recovered;
}

/// Brings the database file to the logged position, and records that.
Result<void> checkpoint_database(storage::Store& store, storage::Database& database) {
  if (!database.fault().empty()) return make_error(Errc::corrupt, database.fault());
  const std::string path = store.backing_path(database.name());
  TRY_ASSIGN(const bool journal, store.fs().exists(path + "-journal"));
  if (journal) return make_error(Errc::busy, "its journal cannot be rolled back");
  TRY_ASSIGN(const bool wal, store.fs().exists(path + "-wal"));
  if (wal) TRY(checkpoint_wal(path));
  {
    TRY_ASSIGN(const auto file, store.fs().open(path, {.write = true}));
    TRY(file->sync_data());
  }
  return database.maintain(store.options().retention, storage::Database::Checkpoint::now);
}

Result<void> quarantine(storage::Store& store, storage::Database& database, const Error& why) {
  TRY_ASSIGN(const std::string moved,
             (storage::apply::Placement{store, nullptr}.quarantine(database.name(), "primary")));
  LOG_ERROR("{}: {}; this node was the primary, and its copy was moved to {}. A snapshot is needed",
            database.name(), why.message, moved);
  database.set_fault("");
  if (moved.empty()) return {};
  storage::Diverged lost;
  lost.database = database.name();
  lost.epoch = database.epoch();
  lost.pos = database.pos();
  lost.copy = moved.substr(store.lost_found_dir().size() + 1) + "/" +
              database.name().substr(database.name().rfind('/') + 1);
  TRY(storage::LostAndFound(store).note(std::move(lost)));
  return {};
}

}  // namespace

Result<void> leave_primary_role(storage::Store& store, const std::map<std::string, Error>& refused) {
  LOG_INFO("this data directory was last a primary's; preparing its databases for a replica");
  Epoch epoch = std::max(store.epochs().adopted(), Epoch(1));
  for (const auto& database : store.list()) epoch = std::max(epoch, database->epoch());
  // Older versions did not record the epoch. Any extra transactions are this node's own.
  if (store.epochs().adopted() == Epoch(0))
    TRY(store.epochs().adopt(std::max(epoch, store.epochs().promised()), store.node_id()));
  TRY(capture_rest(store, epoch, refused));
  const auto all = store.list();
  TRY(for_each_in_parallel(all.size(), [&](std::size_t i) -> Result<void> {
    if (all[i]->deleted() && all[i]->fault().empty())
      return all[i]->maintain(store.options().retention, storage::Database::Checkpoint::now);
    const Result<void> done = checkpoint_database(store, *all[i]);
    return done.has_error() ? quarantine(store, *all[i], done.error()) : done;
  }));
  TRY(storage::sync_names(store));
  return store.set_last_role(storage::Role::replica);
}

}  // namespace sluice::server
