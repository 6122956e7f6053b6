#include "server/roles/former_primary.h"

#include <algorithm>

#include "base/log.h"
#include "base/parallel.h"
#include "fuse/capture/capture.h"
#include "storage/divergence/diverged.h"
#include "storage/recovery/file_set.h"
#include "storage/recovery/role_change_locks.h"
#include "storage/tree/placement.h"

namespace sluice::server {
namespace {

constexpr std::size_t kThreads = 4;

Result<void> capture_rest(storage::Store& store, Epoch epoch, const std::map<std::string, Error>& refused) {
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
  if (store.unreplicated().has(database.name(), storage::Unreplicated::Cause::format))
    return make_error(Errc::unsupported, "not replicated: " + store.unreplicated().reason(database.name()));
  const std::string path = store.backing_path(database.name());
  TRY(storage::merge_file_set(store, path));
  TRY(unlink_if_exists(store.fs(), path + "-journal"));
  {
    TRY_ASSIGN(const auto file, store.fs().open(path, {.write = true}));
    TRY(file->sync_data());
  }
  return database.maintain(store.options().retention, storage::Database::Checkpoint::now);
}

Result<void> quarantine(storage::Store& store, storage::Database& database, const Error& why) {
  TRY_ASSIGN(const std::string moved,
             (storage::Placement{store, nullptr}.quarantine(database.name(), "primary")));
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
  TRY(capture_rest(store, epoch, refused));
  const auto all = store.list();
  TRY(for_each_in_parallel(all.size(), [&](std::size_t i) -> Result<void> {
    if (all[i]->deleted() && all[i]->fault().empty())
      return all[i]->maintain(store.options().retention, storage::Database::Checkpoint::now);
    const Result<void> done = checkpoint_database(store, *all[i]);
    return done.has_error() ? quarantine(store, *all[i], done.error()) : done;
  }));
  store.unreplicated().forget_all();
  TRY(storage::sync_names(store));
  return store.set_last_role(storage::Role::replica);
}

}  // namespace sluice::server
