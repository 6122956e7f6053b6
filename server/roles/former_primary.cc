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

/// One that ended well may stay, empty or with zeros at its beginning (journal_mode=PERSIST).
Result<bool> is_hot(storage::Store& store, const std::string& journal) {
  TRY_ASSIGN(const auto file, store.fs().open(journal, {}));
  TRY_ASSIGN(const bool hot, sqlite::journal_has_content(*file));
  if (!hot) return false;
  // It names the super-journal by its path in the mount. Without that SQLite would take the transaction for
  // committed.
  TRY_ASSIGN(const auto super, sqlite::read_super_journal_name(*file));
  if (super)
    return make_error(Errc::unsupported,
                      journal + " is of a transaction over several databases that did not end");
  return true;
}

/// As the next client would; capture compares the database then. The note of that comes first: after a crash
/// the journal may be gone.
Result<void> roll_back_hot(storage::Store& store, const std::string& name) {
  TRY(store.markers().create(storage::Marker::rescan, name));
  return checkpoint_wal(store.backing_path(name));
}

/// Of a transaction that died with its process.
Result<void> roll_back(storage::Store& store, const std::string& name) {
  const std::string path = store.backing_path(name);
  TRY_ASSIGN(const bool journal, store.fs().exists(path + "-journal"));
  if (!journal) return {};
  TRY_ASSIGN(const bool hot, is_hot(store, path + "-journal"));
  if (hot) TRY(roll_back_hot(store, name));
  const Result<void> removed = store.fs().unlink(path + "-journal");
  if (removed.has_error() && removed.error().code != Errc::not_found) return removed;
  return store.fs().sync_directory(parent_directory(path));
}

Result<void> capture_rest(storage::Store& store, Epoch epoch, const std::map<std::string, Error>& refused) {
  TRY_ASSIGN(const auto names, fuse::find_database_files(store));
  for (const std::string& name : names) {
    if (store.is_damaged(name) || refused.contains(name)) continue;
    const Result<void> rolled_back = roll_back(store, name);
    if (rolled_back.has_error())
      LOG_WARN("{}: {}", name, rolled_back.error().message);  // the journal is found again below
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

/// The content at its position is in the file, and that is recorded.
Result<void> make_whole(storage::Store& store, storage::Database& database) {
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
  LOG_INFO("this data directory was last a primary's; making its databases a replica's");
  Epoch epoch = std::max(store.epochs().adopted(), Epoch(1));
  for (const auto& database : store.list()) epoch = std::max(epoch, database->epoch());
  // Of a version that did not note it: what it has besides is its own.
  if (store.epochs().adopted() == Epoch(0))
    TRY(store.epochs().adopt(std::max(epoch, store.epochs().promised()), store.node_id()));
  TRY(capture_rest(store, epoch, refused));
  const auto all = store.list();
  TRY(for_each_in_parallel(all.size(), [&](std::size_t i) -> Result<void> {
    if (all[i]->deleted() && all[i]->fault().empty())
      return all[i]->maintain(store.options().retention, storage::Database::Checkpoint::now);
    const Result<void> whole = make_whole(store, *all[i]);
    return whole.has_error() ? quarantine(store, *all[i], whole.error()) : whole;
  }));
  TRY(storage::sync_names(store));
  return store.set_last_role(storage::Role::replica);
}

}  // namespace sluice::server
