#include "storage/recovery/file_set.h"

#include <fcntl.h>
#include <sys/xattr.h>

#include "base/check.h"
#include "storage/ltx/checksum.h"
#include "storage/tree/super_journal.h"
#include "storage/wal/live_files.h"

namespace sluice::storage {
namespace {

using sqlite::CommittedView;

constexpr const char* kCopiedInAttribute = "user.sluice.copied-in";

UniqueFd open_wal_of(const Store& store, const std::string& name) {
  UniqueFd wal;
  (void)confined::open_regular(store.locate(name + "-wal"), O_RDONLY, 0, wal);
  return wal;
}

/// Returns nullptr if the file does not exist.
Result<CommittedView::FilePtr> open_member(Store& store, const std::string& path) {
  auto file = store.fs().open(path, {});
  if (file.has_value()) return CommittedView::FilePtr(std::move(*file));
  if (file.error().code == Errc::not_found) return CommittedView::FilePtr();
  return file.error();
}

// True if every page that `journal` would restore has the content in `file` that the change log records.
// The caller holds the commit lock. rolled_back_view() cannot declare that, because its database is optional.
Result<bool> file_matches_log(const File& file, const File& journal,
                              Database& logged) NO_THREAD_SAFETY_ANALYSIS {
  if (logged.deleted()) return false;
  std::vector<Pgno> pages;
  TRY(sqlite::scan_journal(journal, [&pages](Pgno pgno) { pages.push_back(pgno); }));
  Bytes page(logged.page_size());
  for (const Pgno pgno : pages) {
    if (pgno.value() > logged.page_count()) continue;
    TRY(file.read_at(std::uint64_t{pgno.value() - 1} * page.size(), page));
    const Checksum known = logged.checksums().get(pgno);
    if (known != Checksum{} && known != ltx::page_checksum(pgno, page)) return false;
  }
  return true;
}

Result<CommittedView::Ptr> locked_rolled_back_view(Store& store, const std::string& path) {
  const std::string root = store.fs_dir() + "/";
  const auto logged = path.starts_with(root) ? store.find(path.substr(root.size())) : nullptr;
  if (logged == nullptr) return rolled_back_view(store, path, nullptr);
  MutexLock lock(logged->commit_mutex());
  return rolled_back_view(store, path, logged.get());
}

Result<CommittedView::Ptr> checkpointed_view(Store& store, const std::string& path) {
  TRY_ASSIGN(const auto wal, open_member(store, path + "-wal"));
  if (wal == nullptr) return CommittedView::Ptr();
  TRY_ASSIGN(const CommittedView::FilePtr database, store.fs().open(path, {}));
  return CommittedView::through_wal(database, wal);
}

// The side file is synced first, so that a power loss cannot leave the database partly written without it.
Result<void> write_view(Store& store, const CommittedView& view, const char* suffix) {
  FileSystem& fs = store.fs();
  TRY_ASSIGN(const auto side, fs.open(view.path() + suffix, {}));
  TRY(side->sync_data());
  TRY_ASSIGN(const auto file, fs.open(view.path(), {.write = true}));
  const BackingGuard::OwnWrite own(&store.guard(), file->fd());
  return view.write_to(*file);
}

Result<void> merge_view(Store& store, const CommittedView& view, const char* suffix) {
  FileSystem& fs = store.fs();
  const std::string side_path = view.path() + suffix;
  TRY(write_view(store, view, suffix));
  TRY(fs.unlink(side_path));
  return fs.sync_directory(parent_directory(side_path));
}

// `read_view` reads the backing tree by name. While a directory is being renamed, its old name is missing
// there, but still works in the mount. `read_view` then returns nullptr although the side file has content.
// check_name() detects that before this function empties the file.
Result<void> merge_through_mount(LiveFiles& files, const char* suffix,
                                 FunctionRef<Result<CommittedView::Ptr>()> read_view) {
  MountAccess& access = files.access();
  const std::string side_name = files.name() + suffix;
  const auto side = access.open(side_name, O_RDWR);
  if (side.has_error()) return side.error().code == Errc::not_found ? files.check_name() : side.error();
  TRY_ASSIGN(const std::uint64_t side_bytes, file_size(side->get(), side_name));
  TRY_ASSIGN(const CommittedView::Ptr view, read_view());
  TRY(files.check_name());
  if (side_bytes == 0) return {};
  if (view != nullptr) {
    TRY(sync_data(side->get(), side_name));
    TRY(view->for_each_change(
        [&](std::uint64_t at, ByteView page) { return files.write_database(at, page); }));
    TRY(files.resize_database(*view->size()));
    TRY(files.sync_database());
  }
  TRY(access.truncate(side->get(), 0));
  return sync_data(side->get(), side_name);
}

}  // namespace

Result<sqlite::CommittedView::Ptr> rolled_back_view(Store& store, const std::string& path, Database* logged) {
  TRY_ASSIGN(const auto journal, open_member(store, path + "-journal"));
  if (journal == nullptr) return CommittedView::Ptr();
  TRY_ASSIGN(const CommittedView::FilePtr database, store.fs().open(path, {}));
  // A super-journal is beside the transaction's main database, and its removal is the commit. If that
  // database is outside the mount, the outcome is unknown. COMMIT has not returned, so the node rolls back
  // (decision 0025).
  const auto is_uncommitted = [&](const std::string& super) -> Result<bool> {
    if (logged == nullptr || !find_in_mount(store, super).empty()) return true;
    if (find_in_mount(store, super.substr(0, super.rfind("-mj"))).empty()) return true;
    // An outside database can have the same name. Capture logs a commit before it allows the removal.
    TRY_ASSIGN(const bool committed, file_matches_log(*database, *journal, *logged));
    return !committed;
  };
  return CommittedView::through_journal(database, journal, is_uncommitted);
}

Result<sqlite::CommittedView::FilePtr> committed_content(Store& store, const std::string& path) {
  TRY_ASSIGN(const auto rolled_back, locked_rolled_back_view(store, path));
  if (rolled_back != nullptr) return CommittedView::FilePtr(rolled_back);
  TRY_ASSIGN(const auto checkpointed, checkpointed_view(store, path));
  if (checkpointed != nullptr) return CommittedView::FilePtr(checkpointed);
  TRY_ASSIGN(auto file, store.fs().open(path, {}));
  return CommittedView::FilePtr(std::move(file));
}

Result<void> merge_file_set(Store& store, const std::string& path) {
  FileSystem& fs = store.fs();
  TRY_ASSIGN(const auto rolled_back, locked_rolled_back_view(store, path));
  if (rolled_back != nullptr)
    TRY(discard_journal(store, path + "-journal",
                        [&] { return merge_view(store, *rolled_back, "-journal"); }));
  TRY_ASSIGN(const auto checkpointed, checkpointed_view(store, path));
  if (checkpointed != nullptr) TRY(merge_view(store, *checkpointed, "-wal"));
  TRY(unlink_if_exists(fs, path + "-shm"));
  return unlink_if_exists(fs, path + "-wal");
}

Result<void> backfill_wal(Store& store, const std::string& path) {
  TRY_ASSIGN(const auto checkpointed, checkpointed_view(store, path));
  return checkpointed != nullptr ? write_view(store, *checkpointed, "-wal") : Result<void>();
}

void set_wal_copied_in(const Store& store, const std::string& name, bool is_copied_in) {
  const UniqueFd wal = open_wal_of(store, name);
  if (wal && is_copied_in) (void)::fsetxattr(wal.get(), kCopiedInAttribute, "", 0, 0);
  // A commit's fdatasync(2) need not make the removal durable.
  if (wal && !is_copied_in && ::fremovexattr(wal.get(), kCopiedInAttribute) == 0) (void)::fsync(wal.get());
}

bool is_wal_copied_in(const Store& store, const std::string& name) {
  const UniqueFd wal = open_wal_of(store, name);
  return wal && ::fgetxattr(wal.get(), kCopiedInAttribute, nullptr, 0) >= 0;
}

Result<void> merge_file_set_through_mount(Store& store, LiveFiles& files) {
  CHECK(files.writes_as_client());
  const std::string path = store.backing_path(files.name());
  TRY(merge_through_mount(files, "-journal", [&] { return locked_rolled_back_view(store, path); }));
  TRY(merge_through_mount(files, "-wal", [&] { return checkpointed_view(store, path); }));
  return merge_through_mount(files, "-shm",
                             []() -> Result<CommittedView::Ptr> { return CommittedView::Ptr(); });
}

}  // namespace sluice::storage
