#include "server/maintenance/backing_check.h"

#include <thread>

#include "base/log.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::server {
namespace {

using Finding = storage::BackingGuard::Finding;

/// Errc::busy if the file is suspect, but its pages cannot be read now.
Result<Finding> examine_at_rest(storage::Store& store, storage::Database& database) {
  MutexLock lock(database.commit_mutex());
  const Finding finding = database.deleted() ? Finding::untouched : store.guard().examine(database.name());
  if (finding == Finding::untouched) return finding;
  if (storage::PageSource* const source = database.page_source()) {
    Bytes page(database.page_size());
    const Result<void> read = source->read_page(Pgno(1), page);
    if (read.has_value() || read.error().code != Errc::busy) return finding;
  }
  // The node makes the pages unreadable before it replaces the file itself.
  if (finding == Finding::replaced) return Finding::untouched;
  return make_error(Errc::busy, database.name() + ": its pages cannot be compared now");
}

bool is_marked(storage::Store& store, const std::string& name) {
  return value_or(store.markers().exists(storage::Marker::foreign_change, name), true,
                  "a comparison does no harm");
}

void mark(storage::Store& store, const std::string& name) {
  ignore_error(store.markers().create(storage::Marker::foreign_change, name),
               "the scrub finds the damage too");
}

/// A comparison reads repaired pages from the WAL, but some readers would take them from the file.
Result<void> await_backfill(storage::Store& store, const std::string& name) {
  constexpr auto kPatience = std::chrono::seconds(5);
  constexpr auto kPoll = std::chrono::milliseconds(20);
  const std::string marker =
      storage::install_directory(store) + "/" + storage::escape_name(name) + ".install";
  for (const MonotonicTime deadline = deadline_in(kPatience); monotonic_now() < deadline;) {
    TRY_ASSIGN(const bool is_pending, store.fs().exists(marker));
    if (!is_pending) return {};
    std::this_thread::sleep_for(kPoll);
  }
  return make_error(Errc::busy, name + ": its repair has not reached the file yet");
}

}  // namespace

std::vector<std::string> find_suspects(storage::Store& store) {
  std::vector<std::string> names;
  const std::optional<timespec> stopped = storage::time_of_clean_stop(store);
  for (const auto& database : store.list()) {
    const std::optional<struct stat> file = store.stat(database->name());
    const bool is_later =
        file && stopped &&
        std::pair(file->st_ctim.tv_sec, file->st_ctim.tv_nsec) > std::pair(stopped->tv_sec, stopped->tv_nsec);
    if (is_later || is_marked(store, database->name())) names.push_back(database->name());
  }
  return names;
}

void note_suspects(storage::Store& store) {
  for (const auto& database : store.list())
    if (store.guard().is_suspect(database->name())) mark(store, database->name());
}

Result<std::optional<VerifyReport>> compare_suspect(storage::Store& store, const std::string& name,
                                                    const VerifyOptions& options) {
  const auto database = store.guard().is_suspect(name) ? store.find(name) : nullptr;
  if (database == nullptr) return std::optional<VerifyReport>();
  TRY_ASSIGN(const Finding finding, examine_at_rest(store, *database));
  if (finding == Finding::untouched) return std::optional<VerifyReport>();
  VerifyReport report;
  if (finding == Finding::replaced) {  // the node would read the former file, and its clients the new one
    report.bad_count = report.pages = database->page_count();
  } else {
    LOG_INFO("{}: the time of its backing file has changed; comparing it with the change log", name);
    TRY_ASSIGN(report, verify_database(*database, options));
  }
  if (!report.ok()) {
    mark(store, name);
    return std::optional(report);
  }
  if (is_marked(store, name)) {
    TRY(await_backfill(store, name));
    TRY(store.markers().remove(storage::Marker::foreign_change, name));
  }
  store.guard().clear_suspicion(name);
  return std::optional(report);
}

}  // namespace sluice::server
