#include "storage/replica/replica_opener.h"

#include "base/log.h"
#include "storage/ltx/checksum.h"
#include "storage/recovery/replica_recovery.h"

namespace sluice::storage {
namespace {

constexpr int kHotRestartWaitMs = 100;  ///< short, because connected clients wait for all databases in turn

}  // namespace

Result<void> ReplicaOpener::open() {
  if (context_.held != nullptr) {
    TRY_ASSIGN(const auto held, context_.held->take(name_));
    if (held) return adopt(std::move(*held));
    if (!database_.deleted()) TRY(context_.placement().clear_side_names(name_));
  }
  TRY_ASSIGN(const bool disconnected, installer_.resume_new_file());
  if (disconnected) {
    TRY(recover_live());
    // If clients have reconnected to the old content, the marker makes the snapshot fence them again.
    if (health_.failed()) return {};
    return context_.store.markers().remove_unsynced(Marker::new_file, name_);
  }
  if (context_.options.resume) {
    TRY_ASSIGN(const bool sync_failed, context_.store.markers().exists(Marker::sync_failed, name_));
    if (sync_failed) health_.fail("a sync of its file failed in the previous process");
    TRY_ASSIGN(const bool resumed, resume());
    if (resumed) return {};
    if (context_.options.locked != nullptr) context_.options.locked->remove(name_);
    // The previous process may have recovered the file and died before it invalidated the kernel's cache.
    context_.placement().forget_all(name_);
    context_.access.invalidate(name_, 0, 0);
  }
  TRY_ASSIGN(const bool recovered, is_recovered(context_.store, database_));
  // A client can keep EXCLUSIVE across a hot restart. recover_live() waits for it only briefly.
  const bool is_locked = context_.options.resume && context_.access.serves_locks() &&
                         has_pending_lock(context_.store.backing_path(name_));
  if (!recovered || is_locked) return recover_live();
  if (context_.options.start_idle && context_.allows_idle()) {
    files_.start_idle();
    health_.set_applied(database_.pos());
    return {};
  }
  TRY(files_.open());
  if (!health_.failed()) health_.set_applied(database_.pos());
  return {};
}

Result<void> ReplicaOpener::recover_live() {
  std::unique_ptr<LiveFiles> files;
  if (database_.page_count() != 0) {
    auto opened = LiveFiles::open(context_.access, name_, LiveFiles::Lookup::direct);
    if (opened.has_error() && opened.error().code != Errc::not_found) return std::move(opened).error();
    if (opened.has_value()) files = std::move(*opened);
  }
  if (files) {
    const int max_ms = context_.options.resume ? kHotRestartWaitMs : context_.options.exclusive_wait_ms;
    const Result<void> alone = files->lock_exclusive(max_ms);
    // Without a WAL, the clients are in a transaction. The caller tries again.
    const bool has_wal = value_or(
        file_exists(context_.store.fs(), context_.store.backing_path(name_) + "-wal"), true, "it may exist");
    if (alone.has_error() && !has_wal && context_.store.options().keep_rollback_mode) return alone;
    if (alone.has_error()) {
      // Readers are using a state that was once committed but may not match the log. Replay would change the
      // file under them, whereas a snapshot can be appended.
      health_.fail("cannot be recovered: " + alone.error().message);
      const auto kept = resume_live(std::move(files));
      return kept.has_error() ? Result<void>(kept.error()) : Result<void>();
    }
    files->discard_inherited_shm();
    if (context_.held != nullptr) {
      // Shortcut: a former primary can have thousands of databases, most of them complete and unused.
      TRY_ASSIGN(const bool whole, is_recorded(context_.store, database_));
      if (whole) return open_checkpointed(std::move(files));
    }
  }
  Recovered recovered;
  TRY(context_.access.advance_change_counter(name_, [&]() -> Result<void> {
    TRY_ASSIGN(recovered, recover_database(context_.placement(), database_));
    return {};
  }));
  if (recovered.lacks_space) return continue_without_space(std::move(files), recovered.why);
  if (recovered.change_sets != 0)
    LOG_INFO("{}: replayed {} change sets from the log", name_, recovered.change_sets);
  if (recovered.needs_snapshot) {
    health_.fail(recovered.why);
    return {};
  }
  if (recovered.present) {
    const bool alone = files != nullptr;
    if (alone) {
      context_.access.invalidate(name_, 0, 0);
    } else {
      TRY_ASSIGN(files, LiveFiles::open(context_.access, name_, LiveFiles::Lookup::direct));
      TRY(files->lock_shared(kReplicaLockWaitMs));
    }
    // Downgrade only once the write locks are held: after a hot restart, clients may be able to write.
    TRY(files_.attach(std::move(files)));
    TRY(files_.live().downgrade());
  }
  if (!health_.failed()) health_.set_applied(database_.pos());
  return {};
}

// The disk has no space to replay the log into the file. Unless the machine rebooted or clients could write,
// the WAL still has the frames that the previous process published. Serve readers from it and keep retrying
// the backfill.
Result<void> ReplicaOpener::continue_without_space(std::unique_ptr<LiveFiles> files, const std::string& why) {
  const Error full = make_error(Errc::no_space, why);
  TRY_ASSIGN(const bool sync_failed, context_.store.markers().exists(Marker::sync_failed, name_));
  const bool as_left =
      !context_.store.machine_restarted() && !sync_failed && !context_.options.hold_write_locks;
  if (!files || !as_left || !context_.access.passthrough()) return full;
  TRY(files->downgrade());
  const auto resumed = resume_live(std::move(files), true);
  if (resumed.has_error()) LOG_WARN("{}: cannot resume from its WAL: {}", name_, resumed.error().to_string());
  if (resumed.has_error() || !*resumed) return full;
  LOG_WARN("{}: {}; its WAL is kept until there is space", name_, why);
  context_.changed(name_);
  return {};
}

// ---- after a demotion ----

// Every commit of the former primary is in the log, and `held` locks its clients out.
Result<void> ReplicaOpener::adopt(LockedFiles held) {
  if (database_.deleted()) {  // the locked file is an empty one that a client has created
    health_.set_applied(database_.pos());
    return {};
  }
  if (held.lock == LockedFiles::Lock::exclusive || held.lock == LockedFiles::Lock::reserved) {
    TRY(files_.attach(std::move(held.files)));
    TRY(files_.live().downgrade());
    if (!health_.failed()) health_.set_applied(database_.pos());
    return {};
  }
  // The header stays as the clients wrote it, which recovery would take for a sign of unlogged commits.
  if (context_.access.serves_locks()) TRY(context_.store.markers().create(Marker::forwarded_commit, name_));
  auto live = std::make_unique<OpenFiles>(std::move(held.files));
  TRY_ASSIGN(live->index, LiveIndex::create(*live->files, context_.wal_index_process));
  TRY(live->index->reserve(1));
  sqlite::WalIndexHeader found;
  TRY(live->index->read_header(found));
  // Keep the write locks until the database becomes idle: connected clients could commit unnoticed.
  const WalWriterOptions options = context_.writer_options(true);
  const Pos pos = database_.pos();
  if (found.mx_frame != 0) {
    TRY_ASSIGN(live->writer, WalWriter::resume(*live->files, *live->index, options));
    live->writer->note_position(pos, database_.page_count());
    live->writer->cancel();
  } else {
    TRY_ASSIGN(live->writer, WalWriter::attach(*live->files, *live->index, database_.page_size(),
                                               database_.page_count(), pos, options));
  }
  files_.persist_locks(*live->files, *live->writer);
  checkpointer_.set_wal_retained(found.mx_frame != 0);
  files_.activate(std::move(live), ReplicaFiles::State::open);
  health_.set_applied(pos);
  checkpointer_.try_run(Checkpointer::Record::now);
  context_.changed(name_);  // retries the backfill if readers held it up
  return {};
}

// The caller holds EXCLUSIVE, and the database file is complete.
Result<void> ReplicaOpener::open_checkpointed(std::unique_ptr<LiveFiles> files) {
  if (!context_.placement().stays_without_wal(name_)) {
    TRY(context_.placement().reset_wal_only(name_, database_.page_size()));
    TRY(context_.placement().empty_wal_index(name_));
  }
  health_.set_applied(database_.pos());
  if (context_.options.start_idle && context_.allows_idle()) {
    files_.start_idle();
    return {};
  }
  TRY(files_.attach(std::move(files)));
  return files_.live().downgrade();
}

// ---- after a hot restart ----

// Readers are still connected. The previous process's locks are still held (LiveFiles::inherited()), so the
// WAL and the wal-index are as it left them. Returns false if ordinary recovery is needed.
Result<bool> ReplicaOpener::resume() {
  if (database_.page_count() == 0 || !LiveFiles::has_inherited_files(context_.access, name_))
    return false;  // the database was idle
  auto files = LiveFiles::open(context_.access, name_, LiveFiles::Lookup::direct);
  if (files.has_error()) {
    if (files.error().code == Errc::not_found) return false;
    return files.error();
  }
  return resume_live(std::move(*files));
}

// A failed database keeps showing its published state, which may differ from the log, until a snapshot
// arrives. `trusted`: the WAL cannot have changed, although the locks were not inherited.
Result<bool> ReplicaOpener::resume_live(std::unique_ptr<LiveFiles> files, bool trusted) {
  auto live = std::make_unique<OpenFiles>(std::move(files));
  TRY(live->files->lock_shared(kReplicaLockWaitMs));
  TRY(live->files->open_wal(database_.page_size(), kReplicaLockWaitMs));
  if (!trusted && !live->files->inherited() && !health_.failed()) {
    LOG_WARN("{}: its locks did not outlive the previous process; recovering it", name_);
    return false;
  }
  TRY_ASSIGN(live->index, LiveIndex::create(*live->files, context_.wal_index_process));
  // Clients of a primary that became a replica may write: their database stays locked.
  const bool hold = context_.options.hold_write_locks || live->files->inherited_write_locks();
  const WalWriterOptions options = context_.writer_options(hold);
  auto writer = WalWriter::resume(*live->files, *live->index, options);
  if (writer.has_error() && (trusted || writer.error().code != Errc::corrupt)) return writer.error();
  if (writer.has_error() && !health_.failed()) {
    TRY_ASSIGN(const bool whole, is_recorded(context_.store, database_));
    if (whole) return false;  // it was becoming idle, or had just been recovered
  }
  // Replacement::write() first invalidates the wal-index, so the file may mix old and new content.
  const bool half_replaced = writer.has_error();
  live->writer = half_replaced ? WalWriter::block(*live->files, *live->index, database_.page_size(), options)
                               : std::move(*writer);
  if (half_replaced) TRY(live->files->lock_each(sqlite::ShmLock::checkpoint, 7, kReplicaLockWaitMs));
  files_.persist_locks(*live->files, *live->writer);
  const bool other_size = live->writer->view().page_size != database_.page_size();
  TRY_ASSIGN(const auto retained, retained_wal(context_.store, name_));
  checkpointer_.set_wal_retained(retained.has_value());
  files_.activate(std::move(live), half_replaced ? ReplicaFiles::State::blocked : ReplicaFiles::State::open);
  if (half_replaced) {  // readers are told BUSY
    health_.fail("the previous process died while it replaced the content");
    const Result<void> finished = installer_.resume_replacement();
    if (finished.has_error()) LOG_WARN("{}: {}", name_, finished.error().message);
    return true;
  }
  if (other_size) health_.fail("the previous process died before it changed the page size");
  const Result<void> published = health_.failed() ? Result<void>() : publish_last();
  files_.writer().cancel();
  files_.live().unlock(sqlite::ShmLock::recover, 6);
  if (!hold) files_.live().unlock(sqlite::ShmLock::checkpoint, 1);
  if (published.has_error() && hold) {
    // Recovery would release the locks, but connected clients can write.
    health_.fail(published.error().message);
    return true;
  }
  if (published.has_error()) {
    files_.close();
    MutexLock checkpoint_lock(checkpointer_.mutex());
    checkpointer_.set_pending_snapshot(nullptr);  // recovery deals with its marker
    LOG_WARN("{}: {}; recovering it", name_, published.error().message);
    return false;
  }
  if (!health_.failed()) health_.set_applied(database_.pos());
  return true;
}

// The previous process may have died after logging a change but before publishing it.
Result<void> ReplicaOpener::publish_last() {
  WalWriter& writer = files_.writer();
  TRY_ASSIGN(const bool at_snapshot, installer_.resume_append());
  if (at_snapshot) return {};
  const Pos pos = database_.pos();
  const auto record = database_.log().find(pos.txid);
  if (record.has_error() && record.error().code != Errc::not_found) return record.error();
  if (record.has_value()) {
    TRY_ASSIGN(const bool there, is_published(*record));
    if (!there) {
      LOG_INFO("{}: publishing change set {}", name_, pos.txid);
      TRY(ltx::decode(record_source(*record), record->info.length,
                      [&writer](Pgno pgno, ByteView page) { return writer.add(pgno, page); }));
      TRY(writer.reserve());
      MutexLock lock(database_.commit_mutex());
      TRY(writer.seal(record->info.commit));
      return writer.publish(pos, record->info.commit);
    }
  }
  writer.note_position(pos, database_.page_count());
  return {};
}

Result<bool> ReplicaOpener::is_published(const ChangeLog::Handle& record) {
  bool same = files_.writer().view().header.page_count == record.info.commit;
  Bytes page(database_.page_size());
  TRY(ltx::decode(record_source(record), record.info.length, [&](Pgno pgno, ByteView logged) -> Result<void> {
    if (!same) return {};
    TRY(files_.lock_and_read_page(pgno, page));
    same = std::ranges::equal(page, logged);
    return {};
  }));
  return same;
}

}  // namespace sluice::storage
