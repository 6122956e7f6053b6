#include "server/backup/branch.h"

#include "backup/restore/partial_file.h"
#include "storage/tree/file_placement.h"

namespace sluice::server {
namespace {

Result<DatabaseCopy> copy_live(storage::Store& store, const std::string& source,
                               const std::function<bool()>& cancelled, storage::ManifestEntry& permissions) {
  const auto database = store.find(source);
  permissions = store.manifest().find(source);
  if (database == nullptr || permissions.type != storage::EntryType::database)
    return make_error(Errc::not_found,
                      "there is no database '" + source + "'; name it relative to the mount");
  if (store.unreplicated().differs_from_log(source))
    return make_error(Errc::unsupported,
                      source + " is not replicated: " + store.unreplicated().reason(source));
  const DatabaseId identity = database->identity();
  TRY_ASSIGN(DatabaseCopy copy,
             copy_complete(*database, store, cancelled, [](std::uint64_t, std::uint64_t) {}));
  // I13: the permissions may be those of another database.
  if (copy.end.commit == 0 || copy.end.identity != identity)
    return make_error(Errc::busy,
                      source + " was deleted, replaced or rolled back during the copy; try again");
  return copy;
}

Result<DatabaseCopy> copy_past(storage::Store& store, const NodeBackup& backup, const std::string& source,
                               std::int64_t time_ms, const std::function<bool()>& cancelled,
                               storage::ManifestEntry& permissions) {
  TRY_ASSIGN(TempFile temporary, TempFile::create(store.tmp_dir(), "branch-"));
  backup::PartialFile file(store.fs(), temporary.path(), source);
  const auto point = backup.replay_past(source, time_ms, file, cancelled);
  file.discard();
  TRY(point);
  if (point->is_deletion())
    return make_error(Errc::not_found, fmt::format("{} was deleted at {}; choose an earlier time", source,
                                                   format_utc(point->timestamp_ms)));
  const backup::Attributes then = point->origin ? point->origin->attributes : backup::Attributes{0, 0, 0600};
  permissions = backup::database_entry(then);
  return DatabaseCopy{std::move(temporary),
                      {{}, {}, point->page_size, point->pages, point->timestamp_ms, {}}};
}

}  // namespace

Result<DatabaseCopy> copy_for_branch(storage::Store& store, const NodeBackup& backup,
                                     const std::string& source, std::optional<std::int64_t> time_ms,
                                     const std::function<bool()>& cancelled) {
  storage::ManifestEntry permissions;
  TRY_ASSIGN(DatabaseCopy copy, time_ms ? copy_past(store, backup, source, *time_ms, cancelled, permissions)
                                        : copy_live(store, source, cancelled, permissions));
  if (is_encrypted(copy))
    return make_error(Errc::unsupported,
                      source +
                          " is encrypted, so only SQLite with its key can add a copy; export or "
                          "restore it, and copy that file into the mount");
  TRY_ASSIGN(const auto file, store.fs().open(copy.file.path(), {.write = true}));
  TRY(storage::set_owner_and_mode(store.fs().locate(copy.file.path()), permissions));
  TRY(file->sync_data());
  return copy;
}

}  // namespace sluice::server
