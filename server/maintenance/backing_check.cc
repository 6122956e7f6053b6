#include "server/maintenance/backing_check.h"

#include "base/log.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::server {
namespace {

using Finding = storage::BackingGuard::Finding;

/// The node's own replacement of a file is no finding. It makes the pages busy before it begins.
Finding examine_at_rest(storage::Store& store, storage::Database& database) {
  MutexLock lock(database.commit_mutex());
  if (database.deleted()) return Finding::untouched;
  if (storage::PageSource* const source = database.page_source()) {
    Bytes page(database.page_size());
    const Result<void> read = source->read_page(Pgno(1), page);
    if (read.has_error() && read.error().code == Errc::busy) return Finding::untouched;
    return store.guard().examine(database.name());
  }
  // Without a source, the node is starting or installing the file.
  const Finding finding = store.guard().examine(database.name());
  return finding == Finding::replaced ? Finding::untouched : finding;
}

}  // namespace

std::vector<std::string> find_changed_since_stop(storage::Store& store) {
  std::vector<std::string> names;
  const std::optional<timespec> stopped = storage::time_of_clean_stop(store);
  if (!stopped) return names;
  for (const auto& database : store.list()) {
    const std::optional<struct stat> file = store.stat(database->name());
    if (file &&
        std::pair(file->st_ctim.tv_sec, file->st_ctim.tv_nsec) > std::pair(stopped->tv_sec, stopped->tv_nsec))
      names.push_back(database->name());
  }
  return names;
}

Result<std::optional<VerifyReport>> compare_suspect(storage::Store& store, const std::string& name,
                                                    const VerifyOptions& options) {
  const auto database = store.guard().is_suspect(name) ? store.find(name) : nullptr;
  const Finding finding = database != nullptr ? examine_at_rest(store, *database) : Finding::untouched;
  if (finding == Finding::untouched) return std::optional<VerifyReport>();
  VerifyReport report;
  if (finding == Finding::replaced) {  // the node would read the former file, and its clients the new one
    report.bad_count = report.pages = database->page_count();
    return std::optional(report);
  }
  LOG_INFO("{}: the time of its backing file has changed; comparing it with the change log", name);
  TRY_ASSIGN(report, verify_database(*database, options));
  if (report.ok()) store.guard().clear_suspicion(name);
  return std::optional(report);
}

}  // namespace sluice::server
