#include "server/roles/lost_databases.h"

#include <sys/stat.h>

#include <algorithm>

#include "base/log.h"
#include "fuse/capture/recovery.h"
#include "storage/ltx/checksum.h"
#include "storage/recovery/file_set.h"
#include "storage/sqlite/journal.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::server {
namespace {

/// Covers the delay of capture, and archives that round file times.
constexpr std::int64_t kFileTimeSlackMs = 2000;

enum class LogMatch { last_position, earlier_position, none };

Result<LogMatch> match_with_log(storage::Store& store, storage::Database& database) {
  if (database.deleted() || database.page_size() == 0) return LogMatch::none;
  TRY_ASSIGN(const auto content, storage::committed_content(store, store.backing_path(database.name())));
  TRY_ASSIGN(const std::uint64_t bytes, content->size());
  if (bytes == 0) return LogMatch::earlier_position;
  Bytes page(database.page_size());
  Checksum sum = kEmptyChecksum;
  for (std::uint64_t number = 1; number <= bytes / page.size(); ++number) {
    const Pgno pgno(static_cast<std::uint32_t>(number));
    TRY(content->read_at((number - 1) * page.size(), page));
    if (pgno != lock_page(database.page_size())) sum = ltx::toggle(sum, ltx::page_checksum(pgno, page));
    if (number == database.page_count() && sum == database.pos().checksum) return LogMatch::last_position;
  }
  bool found = false;
  TRY(database.log().for_each(database.log().first_readable(), [&](const storage::ChangeLog::Handle& record) {
    found = record.info.pre.checksum == sum;
    return !found;
  }));
  return found ? LogMatch::earlier_position : LogMatch::none;
}

std::int64_t file_time_ms(const timespec& time) {
  return std::int64_t{time.tv_sec} * 1000 + time.tv_nsec / 1'000'000;
}

// Files with new content are an offline edit, which capture replicates.
Result<bool> has_older_files(storage::Store& store, storage::Database& database,
                             const fuse::CleanStop& last_run) {
  const std::string& name = database.name();
  const bool clean = last_run.closed_cleanly(name);
  if (!clean && store.machine_restarted()) return false;  // a power failure can revert unsent commits
  const std::string path = store.backing_path(name);
  struct stat file {};
  if (confined::stat_regular(store.fs().locate(path), file) != 0) return false;
  // A killed container leaves no record of its end, but a rename or a restored mtime advances only the ctime.
  const bool moved_in =
      !clean && file_time_ms(file.st_ctim) > std::max(file_time_ms(file.st_mtim), database.timestamp_ms());
  if (!moved_in && last_run.rescan_reason(store, name).empty()) return false;
  for (const storage::Marker marker : {storage::Marker::rescan, storage::Marker::sync_failed}) {
    TRY_ASSIGN(const bool expects_difference, store.markers().exists(marker, name));
    if (expects_difference) return false;
  }
  if (const auto journal = store.fs().open(path + "-journal", {}); !clean && journal.has_value()) {
    TRY_ASSIGN(const bool may_undo_last_change_set, sqlite::journal_has_content(**journal));
    if (may_undo_last_change_set) return false;
  }

  struct stat wal {};
  const bool frames = confined::stat_regular(store.fs().locate(path + "-wal"), wal) == 0 &&
                      wal.st_size > static_cast<off_t>(sqlite::kWalHeaderSize);
  const std::int64_t written_ms = std::max(file_time_ms(file.st_mtim), file_time_ms(wal.st_mtim));
  const bool predates_log = written_ms + kFileTimeSlackMs < database.timestamp_ms();
  if (!clean && frames && !predates_log) return false;  // uncaptured commits can recreate earlier content
  TRY_ASSIGN(const LogMatch match, match_with_log(store, database));
  return match == LogMatch::earlier_position || (match == LogMatch::none && clean && predates_log);
}

}  // namespace

std::map<std::string, Error> find_lost_databases(storage::Store& store) {
  const fuse::CleanStop last_run = fuse::read_clean_stop(store);
  std::map<std::string, Error> lost;
  for (const auto& database : store.list()) {
    const std::string& name = database->name();
    if (database->deleted()) continue;
    if (last_run.was_removed_offline(store, name)) {
      lost.emplace(name, make_error(Errc::unavailable, "its file disappeared while the node was stopped"));
    } else if (const Result<bool> older = has_older_files(store, *database, last_run); older.has_error()) {
      LOG_WARN("{}: cannot compare its files with the change log: {}", name, older.error().message);
    } else if (*older) {
      lost.emplace(
          name, make_error(Errc::unavailable, "older files replaced its files while the node was stopped"));
    }
  }
  return lost;
}

Result<void> withhold_lost_database(storage::Store& store, const std::string& name) {
  TRY(store.withhold(name));
  return store.markers().create(storage::Marker::rescan, name);
}

Result<void> release_restored_databases(storage::Store& store) {
  return store.release_withheld([&store](storage::Database& database) {
    const Result<LogMatch> match = match_with_log(store, database);
    if (match.has_error() || *match != LogMatch::last_position) return false;
    // The logged WAL position does not describe these files.
    return store.markers().create(storage::Marker::rescan, database.name()).has_value();
  });
}

}  // namespace sluice::server
