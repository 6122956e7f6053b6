#include "fuse/capture/leftover_wal.h"

#include "base/log.h"
#include "storage/sqlite/committed_view.h"

namespace sluice::fuse {

void LeftoverWal::recover() {
  const auto marked = context_.store.markers().exists(storage::Marker::leftover_wal, pipeline_.name());
  if (marked.has_value() && *marked) origin_ = Origin::node;
  const bool has_wal = pipeline_.files().share_wal() != nullptr;
  if (!has_wal) set_origin(Origin::unknown);
}

// A role change must not wait for a sync per database, so backfill() syncs a new marker. A power loss before
// that leaves the WAL of a crashed application, as it would in a plain directory.
void LeftoverWal::set_origin(Origin origin) {
  constexpr auto kMarker = storage::Marker::leftover_wal;
  MutexLock lock(origin_mutex_);
  if ((origin_.exchange(origin) == Origin::node) == (origin == Origin::node)) return;
  const storage::MarkerStore& markers = context_.store.markers();
  const std::string& name = pipeline_.name();
  const Result<void> saved = origin == Origin::node        ? markers.create_unsynced(kMarker, name)
                             : origin == Origin::copied_in ? markers.remove(kMarker, name)
                                                           : markers.remove_unsynced(kMarker, name);
  if (saved.has_error()) LOG_WARN("{}: cannot record the origin of its WAL: {}", name, saved.error().message);
}

bool LeftoverWal::exists() {
  MutexLock lock(pipeline_.mutex());
  return exists_locked();
}

bool LeftoverWal::exists_locked() {
  const DatabaseFiles& files = pipeline_.files();
  if (files.wal() == nullptr || origin_ == Origin::copied_in || pipeline_.database().deleted()) return false;
  if (pipeline_.failed() || pipeline_.journal().is_active() || pipeline_.rescans().has_uncaptured_writes())
    return false;
  const auto size = files.wal()->size();
  if (size.has_error() || *size <= sqlite::kWalHeaderSize) return false;
  if (origin_ == Origin::node) return true;
  const auto file = pipeline_.format().traits();
  return file.has_value() && file->may_use_journal();
}

// A client that connects meanwhile reads these pages from the WAL, and its checkpoint waits for the commit
// lock.
Result<void> LeftoverWal::backfill() {
  {
    MutexLock lock(pipeline_.mutex());
    if (!exists_locked() || !context_.is_closed(pipeline_.name() + "-wal") || context_.refuse_commits)
      return {};
    if (pipeline_.files().shm_state() == ShmState::closing) return {};  // SQLite is removing it
    TRY(pipeline_.gate(Trigger::gate));                                 // I1
    const sqlite::WalPosition end = pipeline_.wal().cursor().position();
    if (end == backfilled_) return {};
    const Result<bool> copied = copy_frames(pipeline_.name(), end.frame);
    if (copied.has_error() && copied.error().code == Errc::io) return pipeline_.fail_sync(copied.error());
    if (copied.has_error()) return copied.error();
    if (!*copied) return {};
    backfilled_ = end;
  }
  invalidate(pipeline_.name());
  if (origin_ != Origin::node) return {};
  return context_.store.fs().sync_directory(context_.store.markers().directory());
}

bool LeftoverWal::is_backfilled() {
  MutexLock lock(pipeline_.mutex());
  return context_.is_closed(pipeline_.name() + "-wal") && pipeline_.gate(Trigger::gate).has_value() &&
         pipeline_.wal().cursor().position() == backfilled_;
}

Result<void> LeftoverWal::follow_rename(const std::string& new_name) {
  const Result<bool> copied = copy_frames(new_name, std::nullopt);
  invalidate(new_name);
  return copied.has_error() ? Result<void>(copied.error()) : discard();
}

Result<bool> LeftoverWal::copy_frames(const std::string& name, std::optional<std::uint32_t> expected_frames) {
  TRY_ASSIGN(const auto wal, pipeline_.files().open("-wal"));
  if (wal == nullptr) return false;
  const std::string path = context_.store.backing_path(name);
  TRY_ASSIGN(const std::shared_ptr<File> file, context_.store.fs().open(path, {.write = true}));
  TRY_ASSIGN(const auto view, sqlite::CommittedView::through_wal(file, wal));
  if (view == nullptr || (expected_frames && view->records() != *expected_frames)) return false;
  TRY(wal->sync_data());
  TRY(view->write_to(*file));
  return true;
}

Result<void> LeftoverWal::discard() {
  {
    MutexLock lock(pipeline_.mutex());
    const auto wal = context_.store.fs().open(pipeline_.files().path("-wal"), {.write = true});
    if (wal.has_error()) return wal.error().code == Errc::not_found ? Result<void>() : wal.error();
    TRY(pipeline_.sync_directories(false));  // a power loss must not bring the old file back without its WAL
    TRY((*wal)->truncate(0));
    pipeline_.wal().forget();
    set_origin(Origin::unknown);
    TRY((*wal)->sync_data());
  }
  invalidate(pipeline_.name() + "-wal");
  return {};
}

void LeftoverWal::invalidate(const std::string& path) const {
  if (storage::MountAccess* access = context_.access.load()) access->invalidate(path, 0, 0);
}

}  // namespace sluice::fuse
