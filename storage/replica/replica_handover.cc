// A replica's database when the node changes its role and clients stay connected
// (storage/role/role_change_locks.h).
#include "base/log.h"
#include "base/os.h"
#include "storage/replica/replica_database.h"

namespace sluice::storage::apply {
namespace {

constexpr int kHandoverWaitMs = 5000;

}  // namespace

/// What the primary's clients committed is all in the log, and they are locked out.
Result<void> LiveReplicaDatabase::adopt(LockedFiles held) {
  if (held.lock == LockedFiles::Lock::exclusive) {
    TRY(attach(std::move(held.files)));
    TRY(live_->files->downgrade());
    if (!failed()) set_applied(database_->pos());
    return {};
  }
  if (database_->deleted()) return {};
  auto live = std::make_unique<Live>(std::move(held.files));
  TRY_ASSIGN(live->index, LiveIndex::create(*live->files, context_.wal_index_process));
  TRY(live->index->reserve(1));
  sqlite::WalIndexHeader found;
  TRY(live->index->read_header(found));
  // For good: who is connected could write, and nobody would see it. It ends when the database sleeps.
  const WalWriterOptions options{true, kHandoverWaitMs};
  const Pos pos = database_->pos();
  if (found.mx_frame != 0) {
    TRY_ASSIGN(live->writer, WalWriter::resume(*live->files, *live->index, options));
    live->writer->note_position(pos, database_->page_count());
    live->writer->cancel();
  } else {
    TRY_ASSIGN(live->writer, WalWriter::attach(*live->files, *live->index, database_->page_size(),
                                               database_->page_count(), pos, options));
  }
  locks_complete(*live);
  {
    MutexLock checkpoint_lock(checkpoint_mutex_);
    retained_ = found.mx_frame != 0;
    MutexLock commit_lock(database_->commit_mutex());
    live_ = std::move(live);
    idle_ = false;
    resting_file_.reset();
    content_moving_ = false;
    database_->set_page_source(this);
  }
  reserve_space();
  set_applied(pos);
  const auto done = checkpoint(Record::now);
  if (done.has_error()) LOG_WARN("{}: checkpoint: {}", name_, done.error().to_string());
  context_.changed(name_);  // what readers hold back is tried again
  return {};
}

/// EXCLUSIVE is held, the file has everything.
Result<void> LiveReplicaDatabase::take_up_whole(std::unique_ptr<LiveFiles> files) {
  TRY(placement_.reset_wal_only(name_, database_->page_size()));
  TRY(placement_.empty_wal_index(name_));
  set_applied(database_->pos());
  if (context_.options.start_idle && may_become_idle()) {
    start_idle();
    return {};
  }
  TRY(attach(std::move(files)));
  return live_->files->downgrade();
}

Result<void> LiveReplicaDatabase::reserve_file_space() {
  const auto done = checkpoint(Record::if_due);
  return done.has_error() ? make_error(Errc::unavailable, done.error().message) : Result<void>();
}

Result<void> LiveReplicaDatabase::hand_over(RoleChangeLocks& held) {
  MutexLock lock(apply_mutex_);
  incoming_.reset();
  snapshot_.reset();
  forget_summary();
  if (live_ && may_become_idle()) (void)become_idle();
  stopped_ = true;
  Result<void> kept;
  if (live_) kept = keep_for_clients(held);
  detach();
  return kept;
}

/// Somebody is connected. On a primary the WAL counts: it has to be on disk, and to end where the index says.
Result<void> LiveReplicaDatabase::keep_for_clients(RoleChangeLocks& held) {
  MutexLock checkpoint_lock(checkpoint_mutex_);
  LiveFiles& files = *live_->files;
  TRY_ASSIGN(const BackfillResult done, checkpoint_locked(Record::now));
  TRY(files.lock(sqlite::ShmLock::write, 1, kHandoverWaitMs));
  TRY(files.lock(sqlite::ShmLock::checkpoint, 1, kHandoverWaitMs));
  TRY(live_->writer->end_frames());
  TRY(database_->sync());
  TRY(sync_data(files.wal(), files.wal_name()));
  TRY(sync_data(files.database(), name_));
  const sqlite::WalIndexHeader header = live_->writer->view().header;
  if (!done.complete) {
    TRY(note_retained_wal(context_.store, name_, {header.salts, header.mx_frame}));
    if (installed_) TRY(installed_->remove());
    installed_.reset();
  }
  std::unique_ptr<Live> live;
  {
    MutexLock lock(database_->commit_mutex());
    live = std::move(live_);
  }
  live->writer.reset();
  live->index.reset();
  LockedFiles kept;
  kept.files = std::move(live->files);
  held.put(name_, std::move(kept));
  return {};
}

}  // namespace sluice::storage::apply
