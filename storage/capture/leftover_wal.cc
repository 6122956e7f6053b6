#include "storage/capture/leftover_wal.h"

#include <fcntl.h>

#include <thread>

#include "base/log.h"
#include "storage/backing_guard.h"
#include "storage/recovery/file_set.h"
#include "storage/sqlite/committed_view.h"

namespace sluice::storage {

void LeftoverWal::recover() {
  const auto marked = context_.store.markers().exists(Marker::leftover_wal, pipeline_.name());
  if (marked.has_value() && *marked) origin_ = Origin::node;
  const bool has_wal = pipeline_.files().share_wal() != nullptr;
  backfills_on_open_ = has_wal;
  if (!has_wal) return set_origin(Origin::unknown);
  if (!is_wal_copied_in(context_.store, pipeline_.name())) return;
  // A known origin means that the WAL was used after the copy, so the attribute is outdated.
  if (Origin expected = Origin::unknown; !origin_.compare_exchange_strong(expected, Origin::copied_in))
    set_wal_copied_in(context_.store, pipeline_.name(), false);
}

// Creates the marker without a sync, so that a role change does not wait; run_backfill() syncs it. If a power
// loss removes the marker, the node treats the WAL like that of a crashed application.
void LeftoverWal::set_origin(Origin origin) {
  constexpr auto kMarker = Marker::leftover_wal;
  if (origin == Origin::node) backfills_on_open_ = true;
  if (origin != Origin::node) has_failed_copy_ = false;
  MutexLock lock(origin_mutex_);
  const Origin previous = origin_.exchange(origin);
  if (previous == Origin::copied_in || origin == Origin::copied_in)
    set_wal_copied_in(context_.store, pipeline_.name(), origin == Origin::copied_in);
  if ((previous == Origin::node) == (origin == Origin::node)) return;
  const MarkerStore& markers = context_.store.markers();
  const std::string& name = pipeline_.name();
  const Result<void> saved = origin == Origin::node        ? markers.create_unsynced(kMarker, name)
                             : origin == Origin::copied_in ? markers.remove(kMarker, name)
                                                           : markers.remove_unsynced(kMarker, name);
  if (saved.has_error()) LOG_WARN("{}: cannot record the origin of its WAL: {}", name, saved.error().message);
}

void LeftoverWal::inherit_origin(Origin source, bool with_wal) {
  if (with_wal || (source == Origin::node && origin_ != Origin::copied_in)) set_origin(source);
}

void LeftoverWal::opened_by_sqlite() {
  has_failed_copy_ = false;
  if (origin_ != Origin::client) set_wal_copied_in(context_.store, pipeline_.name(), false);
  for (Origin expected : {Origin::copied_in, Origin::unknown})
    origin_.compare_exchange_strong(expected, Origin::client);
}

bool LeftoverWal::is_left_by_client() {
  MutexLock lock(pipeline_.mutex_);
  const DatabaseFiles& files = pipeline_.files();
  // Origin::unknown counts, because a restart forgets that clients wrote the WAL.
  const bool is_clients =
      origin_ == Origin::client || (origin_ == Origin::unknown && !pipeline_.database().deleted());
  if (!is_clients || files.wal() == nullptr || exists_locked()) return false;
  const auto size = files.wal()->size();
  return size.has_value() && *size > sqlite::kWalHeaderSize;
}

bool LeftoverWal::has_own_frames() const {
  const std::shared_ptr<File> wal = pipeline_.files().share_wal();
  // Origin::unknown counts, because a restart forgets that clients wrote the WAL.
  if (wal == nullptr || origin_ == Origin::copied_in) return false;
  const auto size = wal->size();
  return size.has_error() || *size > sqlite::kWalHeaderSize;
}

bool LeftoverWal::exists() {
  MutexLock lock(pipeline_.mutex_);
  return exists_locked();
}

bool LeftoverWal::exists_locked() {
  const DatabaseFiles& files = pipeline_.files();
  if (files.wal() == nullptr || origin_ == Origin::copied_in || pipeline_.database().deleted()) return false;
  if (pipeline_.failed() || pipeline_.has_journal() || pipeline_.rescans_.has_uncaptured_writes())
    return false;
  const auto size = files.wal()->size();
  if (size.has_error() || *size <= sqlite::kWalHeaderSize) return false;
  if (origin_ == Origin::node) return true;
  const auto file = pipeline_.format_.traits();
  return file.has_value() && file->may_use_journal();
}

// The node itself may still have the WAL open, because it has committed for a replica.
bool LeftoverWal::is_only_used_by_node() const {
  const MountAccess* access = context_.access.load();
  return origin_ == Origin::node && access != nullptr && !access->has_clients(pipeline_.name() + "-wal");
}

bool LeftoverWal::affects_copy() const {
  return (backfills_on_open_ || is_only_used_by_node()) && pipeline_.files().share_wal() != nullptr;
}

void LeftoverWal::prepare_copy() {
  constexpr auto kCheckpointWait = std::chrono::seconds(5);
  constexpr auto kPollInterval = std::chrono::milliseconds(2);
  const MonotonicTime deadline = deadline_in(kCheckpointWait);
  Result<void> copied = backfill_for_copy();
  // Without clients, only the node's checkpoint or another backfill can be in the way. A checkpoint signals
  // no end.
  while (copied.has_error() && copied.error().code == Errc::busy && is_only_used_by_node() &&
         monotonic_now() < deadline) {
    std::this_thread::sleep_for(kPollInterval);
    copied = backfill_for_copy();
  }
  MutexLock lock(pipeline_.mutex_);
  const bool was_skipped =
      pipeline_.failed() || ((context_.refuse_commits || context_.stopping) && exists_locked());
  has_failed_copy_ = (copied.has_error() || was_skipped) && is_only_used_by_node();
  if (copied.has_value() || monotonic_now() < next_warning_) return;
  next_warning_ = monotonic_now() + std::chrono::minutes(10);
  LOG_WARN("{}: a copy of this file without its -wal may lack recent commits ({}); use `sluice db export`",
           pipeline_.name(), copied.error().message);
}

Result<void> LeftoverWal::backfill_for_copy() {
  MountAccess* access = context_.access.load();
  if (access == nullptr || context_.stopping) return {};
  bool rollback = false;
  {
    MutexLock lock(pipeline_.mutex_);
    if (pipeline_.has_journal() || pipeline_.rescans_.has_uncaptured_writes()) return {};
    const auto file = pipeline_.format_.traits();
    if (file.has_error()) return {};
    rollback = file->journaling == sqlite::Journaling::rollback ||
               (file->may_use_journal() && origin_ == Origin::node);
    if (!rollback) backfills_on_open_ = false;
  }
  pipeline_.open_index();
  // Capture follows a wal-index only once a client has opened it.
  const auto own_index = is_only_used_by_node() ? pipeline_.make_index_view(*access) : nullptr;
  const auto probe = rollback || own_index != nullptr ? access->open_for_locks(pipeline_.name(), O_RDONLY)
                                                      : Result<UniqueFd>(UniqueFd());
  const Result<void> copied =
      probe.has_error() ? Result<void>(probe.error()) : run_backfill(probe->get(), own_index.get());
  MutexLock lock(pipeline_.mutex_);
  if (context_.stopping) pipeline_.files().set_index(nullptr);
  return copied;
}

// Returns false if SQLite has backfilled up to `end` itself, and Errc::busy if a backfill is unsafe.
// Testing the locks is enough (I10). A later reader sees `end` or a newer commit. A later checkpoint waits
// for the commit lock, and SQLite cannot restart the WAL before that checkpoint has finished.
// The node holds the checkpoint lock for as long as a replica has the write token. It locks READ0 only during
// a checkpoint, which the loop over the read marks detects.
Result<bool> LeftoverWal::should_backfill_open_wal(const sqlite::WalPosition& end, int probe,
                                                   const ShmView* own_index) {
  using sqlite::ShmLock;
  const DatabaseFiles& files = pipeline_.files();
  const bool is_node_alone = is_only_used_by_node();
  const ShmView* view = is_node_alone ? own_index : nullptr;
  if (files.liveness() == Liveness::live) view = files.index().get();
  if (view == nullptr || view->liveness() != Liveness::live ||
      is_write_locked(probe, sqlite::kSharedFirst, kUnguardedSharedSize) ||
      (view->is_locked(ShmLock::checkpoint) && !is_node_alone))
    return make_error(Errc::busy, "a connection or a replica has locked the WAL");
  TRY_ASSIGN(const IndexState index, view->read());
  if (index.state != sqlite::HeaderState::valid) return make_error(Errc::busy, "the wal-index is changing");
  if (index.header.salts != end.salts || index.header.mx_frame < end.frame ||
      index.checkpoint.backfilled >= end.frame)
    return false;
  for (std::uint32_t mark = 0; mark < index.checkpoint.read_marks.size(); ++mark) {
    const auto byte = static_cast<ShmLock>(static_cast<std::uint32_t>(ShmLock::read0) + mark);
    if (index.checkpoint.read_marks[mark] < end.frame && view->is_locked(byte))
      return make_error(Errc::busy, "a transaction is reading an older state");
  }
  // A restart of the WAL during the first read could have paired the old header with the new nBackfill.
  // The node's checkpoint can also have ended since that read, which would permit a restart.
  TRY_ASSIGN(const IndexState again, view->read());
  return again.state != sqlite::HeaderState::invalid && again.header.salts == end.salts &&
         again.checkpoint.backfilled < end.frame;
}

// A client that connects meanwhile reads these pages from the WAL, and its checkpoint waits for the commit
// lock. `probe` is the database file in the mount, or -1 to leave an open WAL alone.
Result<void> LeftoverWal::run_backfill(int probe, const ShmView* own_index) {
  {
    MutexLock lock(pipeline_.mutex_);
    // The wait is limited, because the invalidation may wait for a request that needs this pool thread.
    const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(1);
    while (cache_is_stale_ && std::chrono::steady_clock::now() < deadline)
      cache_dropped_.wait_until(pipeline_.mutex_, deadline);
    if (cache_is_stale_) return make_error(Errc::busy, "an earlier backfill has not finished");
    const bool closed = context_.is_closed(pipeline_.name() + "-wal");
    if (!exists_locked() || (!closed && probe < 0) || context_.refuse_commits) return {};
    // The gate would revert a forwarded commit that the log has and the clients' wal-index still lacks.
    if (pipeline_.database().is_publishing() && !is_only_used_by_node())
      return make_error(Errc::busy, "a replica is committing");
    if (pipeline_.files().shm_state() == ShmState::closing) return {};  // SQLite is removing it
    TRY(pipeline_.gate(Trigger::gate));                                 // I1
    const sqlite::WalPosition end = pipeline_.wal_position();
    if (end == backfilled_) return {};
    if (!closed) {
      TRY_ASSIGN(const bool needed, should_backfill_open_wal(end, probe, own_index));
      if (!needed) return {};
    }
    const Result<bool> copied = copy_frames(pipeline_.name(), end.frame);
    if (copied.has_error() && copied.error().code == Errc::io) return pipeline_.fail_sync(copied.error());
    if (copied.has_error()) return copied.error();
    if (!*copied) return {};
    backfilled_ = end;
    cache_is_stale_ = true;
  }
  invalidate(pipeline_.name());
  {
    MutexLock lock(pipeline_.mutex_);
    cache_is_stale_ = false;
    cache_dropped_.notify_all();
  }
  if (origin_ != Origin::node) return {};
  return context_.store.fs().sync_directory(context_.store.markers().directory());
}

bool LeftoverWal::is_backfilled() {
  MutexLock lock(pipeline_.mutex_);
  if (!context_.is_closed(pipeline_.name() + "-wal") || pipeline_.gate(Trigger::gate).has_error())
    return false;
  // The frames of a writer that was killed before the WAL's first commit leave nothing to copy.
  return pipeline_.wal_position().frame == 0 || pipeline_.wal_position() == backfilled_;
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
  TRY_ASSIGN(const auto view,
             sqlite::CommittedView::through_wal(file, wal, expected_frames.value_or(UINT32_MAX)));
  if (view == nullptr || (expected_frames && view->records() != *expected_frames)) return false;
  TRY(wal->sync_data());
  const BackingGuard::OwnWrite own(&context_.store.guard(), file->fd());
  TRY(view->write_to(*file));
  return true;
}

Result<void> LeftoverWal::empty_file() {
  const auto wal = context_.store.fs().open(pipeline_.files().path("-wal"), {.write = true});
  if (wal.has_error()) return wal.error().code == Errc::not_found ? Result<void>() : wal.error();
  TRY(pipeline_.sync_directories(false));  // a power loss must not bring the old file back without its WAL
  TRY((*wal)->truncate(0));
  pipeline_.wal_.forget();
  pipeline_.least_wal_bytes_ = 0;
  pipeline_.wal_seal_.renew();
  set_origin(Origin::unknown);
  return (*wal)->sync_data();
}

Result<void> LeftoverWal::discard() {
  {
    MutexLock lock(pipeline_.mutex_);
    TRY(empty_file());
  }
  invalidate(pipeline_.name() + "-wal");
  return {};
}

void LeftoverWal::discard_if_expired() {
  if (origin_ != Origin::node || context_.refuse_commits) return;
  {
    MutexLock lock(pipeline_.mutex_);
    const auto has_successor = context_.store.fs().exists(pipeline_.files().path(""));
    if (!pipeline_.database().expired() || origin_ != Origin::node || has_successor.has_error() ||
        *has_successor)
      return;
    const Result<void> emptied = empty_file();
    if (emptied.has_value()) set_origin(Origin::unknown);  // also if the file was missing
    if (emptied.has_error()) LOG_WARN("{}: {}", pipeline_.name(), emptied.error().message);
  }
  invalidate(pipeline_.name() + "-wal");
}

void LeftoverWal::invalidate(const std::string& path) const {
  if (MountAccess* access = context_.access.load()) access->invalidate(path, 0, 0);
}

}  // namespace sluice::storage
