// A replica's database after a hot restart: readers are connected and read on, the process that applied is
// gone. Nobody else could change the WAL or its index in between, because the locks it held are still held
// (LiveFiles::inherited()).
#include "base/log.h"
#include "storage/ltx/checksum.h"
#include "storage/ltx/decoder.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/replica/replica_database.h"

namespace sluice::storage::apply {
namespace {

constexpr int kResumeWaitMs = 5000;

ltx::Source image_of(const ChangeLog::Handle& record) {
  return [&record](std::uint64_t offset, ByteSpan out) -> Result<void> {
    TRY_ASSIGN(const std::size_t n, record.file->read_at(record.offset + offset, out));
    if (n != out.size()) return make_error(Errc::corrupt, "the change log ends inside a record");
    return {};
  };
}

}  // namespace

/// False: what is there is not an index with a log that can be gone on with; ordinary recovery decides.
Result<bool> LiveReplicaDatabase::resume() {
  if (database_->page_count() == 0 || !LiveFiles::were_left(context_.access, name_))
    return false;  // it slept
  auto files = LiveFiles::open(context_.access, name_);
  if (files.has_error()) {
    if (files.error().code == Errc::not_found) return false;
    return files.error();
  }
  return resume_live(std::move(*files));
}

/// What readers are connected to stays theirs. A database that has failed() is only kept as the wal-index
/// shows it, until a snapshot comes: its file may be of another state than the log. `trusted`: nobody can
/// have changed the WAL since, though the locks were not kept.
Result<bool> LiveReplicaDatabase::resume_live(std::unique_ptr<LiveFiles> files, bool trusted) {
  auto live = std::make_unique<Live>(std::move(files));
  TRY(live->files->lock_shared(kResumeWaitMs));
  TRY(live->files->open_wal(database_->page_size(), kResumeWaitMs));
  if (!trusted && !live->files->inherited() && !failed()) {
    LOG_WARN("{}: its locks did not outlive the process before this one; recovering it", name_);
    return false;
  }
  TRY_ASSIGN(live->index, LiveIndex::create(*live->files, context_.wal_index_process));
  // Clients of a primary that became a replica may write: their database stays locked.
  const bool hold = context_.options.hold_write_locks || live->files->inherited_write_locks();
  const WalWriterOptions options{hold, kResumeWaitMs};
  auto writer = WalWriter::resume(*live->files, *live->index, options);
  if (writer.has_error() && (trusted || writer.error().code != Errc::corrupt)) return writer.error();
  if (writer.has_error() && !failed()) {
    TRY_ASSIGN(const bool whole, is_recorded(context_.store, *database_));
    if (whole) return false;  // it was falling asleep, or had just been recovered
  }
  // A replacement begins with making the index invalid (Replacement::write): the file may be half of one and
  // half of the other.
  const bool half_replaced = writer.has_error();
  live->writer = half_replaced ? WalWriter::block(*live->files, *live->index, database_->page_size(), options)
                               : std::move(*writer);
  live->blocked = half_replaced;
  if (half_replaced) TRY(live->files->lock_each(sqlite::ShmLock::checkpoint, 7, kResumeWaitMs));
  locks_complete(*live);
  const bool other_size = live->writer->view().page_size != database_->page_size();
  TRY_ASSIGN(const auto retained, retained_wal(context_.store, name_));
  {
    MutexLock checkpoint_lock(checkpoint_mutex_);
    retained_ = retained.has_value();
    MutexLock commit_lock(database_->commit_mutex());
    live_ = std::move(live);
    idle_ = false;
    resting_file_.reset();
    content_moving_ = half_replaced;
    database_->set_page_source(this);
  }
  reserve_space();
  if (half_replaced) {  // readers are told BUSY
    fail("the process before this one died while it replaced the content");
    const Result<void> finished = finish_replacement();
    if (finished.has_error()) LOG_WARN("{}: {}", name_, finished.error().message);
    return true;
  }
  if (other_size) fail("the process before this one died before it changed the page size");
  const Result<void> published = failed() ? Result<void>() : publish_last();
  live_->writer->cancel();
  live_->files->unlock(sqlite::ShmLock::recover, 6);
  if (!hold) live_->files->unlock(sqlite::ShmLock::checkpoint, 1);
  if (published.has_error() && hold) {
    fail(published.error().message);  // to recover it, the locks would have to be given back: clients are
                                      // connected that can write
    return true;
  }
  if (published.has_error()) {
    detach();
    MutexLock checkpoint_lock(checkpoint_mutex_);
    installed_.reset();  // recovery deals with its marker
    LOG_WARN("{}: {}; recovering it", name_, published.error().message);
    return false;
  }
  if (!failed()) set_applied(database_->pos());
  return true;
}

/// The disk has no room to bring the file up to the log. What the process before us published is in the WAL,
/// if the machine has run on and clients cannot have written: readers are served from there, and backfilling
/// is tried until there is room.
Result<void> LiveReplicaDatabase::continue_without_space(std::unique_ptr<LiveFiles> files,
                                                         const std::string& why) {
  const Error full = make_error(Errc::no_space, why);
  TRY_ASSIGN(const bool sync_failed, context_.store.markers().exists(Marker::sync_failed, name_));
  const bool as_left =
      !context_.store.machine_restarted() && !sync_failed && !context_.options.hold_write_locks;
  if (!files || !as_left || !context_.access.passthrough()) return full;
  TRY(files->downgrade());
  const auto resumed = resume_live(std::move(files), true);
  if (resumed.has_error()) LOG_WARN("{}: cannot go on from its WAL: {}", name_, resumed.error().to_string());
  if (resumed.has_error() || !*resumed) return full;
  LOG_WARN("{}: {}; its WAL is kept until there is", name_, why);
  context_.changed(name_);
  return {};
}

/// The process before us may have died between the log and the wal-index.
Result<void> LiveReplicaDatabase::publish_last() {
  WalWriter& writer = *live_->writer;
  TRY_ASSIGN(auto marked, open_marked());
  if (marked) {
    const Result<bool> newest = finish_append(std::move(marked));
    snapshot_.reset();
    if (newest.has_error()) return newest.error();
    if (*newest) return {};
  }
  const Pos pos = database_->pos();
  const auto record = database_->log().find(pos.txid);
  if (record.has_error() && record.error().code != Errc::not_found) return record.error();
  if (record.has_value()) {
    TRY_ASSIGN(const bool there, is_published(*record));
    if (!there) {
      LOG_INFO("{}: publishing change set {}", name_, pos.txid);
      TRY(ltx::decode(image_of(*record), record->info.length,
                      [&writer](Pgno pgno, ByteView page) { return writer.add(pgno, page); }));
      TRY(writer.reserve());
      MutexLock lock(database_->commit_mutex());
      TRY(writer.seal(record->info.commit));
      return writer.publish(pos, record->info.commit);
    }
  }
  writer.note_position(pos, database_->page_count());
  return {};
}

Result<std::unique_ptr<SnapshotFiles>> LiveReplicaDatabase::open_marked() {
  return SnapshotFiles::open_marked(context_.store.fs(), install_directory(context_.store),
                                    escape_name(name_));
}

/// A marker means that the content is the snapshot's and the log above it, whatever was reached. Recovery
/// says the same, but here readers see it as one more transaction. False: change sets came after it.
Result<bool> LiveReplicaDatabase::finish_append(std::unique_ptr<SnapshotFiles> marked) {
  const SnapshotEnd end = marked->end();
  snapshot_ = std::move(marked);
  const Pos pos = database_->pos();
  const bool goes_on = pos != end.pos && database_->log().position_at(end.pos.txid) == end.pos;
  TRY_ASSIGN(const bool shown, snapshot_->is_shown());
  TRY_ASSIGN(const bool there, goes_on || shown ? Result<bool>(true) : shows_snapshot());
  if (!there) {
    LOG_INFO("{}: finishing the installation of the snapshot at {}", name_, end.pos);
    TRY(add_collected_pages());
  }
  MutexLock checkpoint_lock(checkpoint_mutex_);
  MutexLock lock(database_->commit_mutex());
  if (!goes_on && database_->checksums().state().checkpoint != end.pos) TRY(rebase(end));
  if (!there) {
    TRY(live_->writer->seal(end.commit));
    TRY(live_->writer->publish(end.pos, end.commit));
  } else if (!goes_on) {
    live_->writer->note_position(end.pos, end.commit);
  }
  if (!shown) snapshot_->note_shown();
  installed_ = std::move(snapshot_);
  return !goes_on;
}

Result<bool> LiveReplicaDatabase::shows_snapshot() {
  const SnapshotEnd& end = snapshot_->end();
  const WalWriter::View view = live_->writer->view();
  if (view.header.page_count != end.commit || view.page_size != end.page_size) return false;
  scratch_.resize(end.page_size);
  for (std::uint64_t p = 1; p <= end.commit; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (snapshot_->collected(pgno) == Checksum{}) continue;
    MutexLock lock(database_->commit_mutex());
    TRY(read_page(pgno, scratch_));
    if (ltx::page_checksum(pgno, scratch_) != snapshot_->collected(pgno)) return false;
  }
  return true;
}

Result<void> LiveReplicaDatabase::add_collected_pages() {
  const SnapshotEnd& end = snapshot_->end();
  if (!snapshot_->has_image()) return make_error(Errc::corrupt, "the pages of a snapshot are missing");
  if (live_->writer->view().page_size != end.page_size)
    return make_error(Errc::corrupt, "a snapshot changes the page size");
  scratch_.resize(end.page_size);
  for (std::uint64_t p = 1; p <= end.commit; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (snapshot_->collected(pgno) == Checksum{}) continue;
    TRY(snapshot_->image().read(pgno, scratch_));
    if (ltx::page_checksum(pgno, scratch_) != snapshot_->collected(pgno)) {
      return make_error(Errc::corrupt, fmt::format("page {} of a snapshot is damaged", pgno));
    }
    TRY(live_->writer->add(pgno, scratch_));
  }
  return live_->writer->reserve();
}

Result<bool> LiveReplicaDatabase::is_published(const ChangeLog::Handle& record) {
  bool same = live_->writer->view().header.page_count == record.info.commit;
  Bytes page(database_->page_size());
  TRY(ltx::decode(image_of(record), record.info.length, [&](Pgno pgno, ByteView logged) -> Result<void> {
    if (!same) return {};
    MutexLock lock(database_->commit_mutex());
    TRY(read_page(pgno, page));
    same = ltx::page_checksum(pgno, page) == ltx::page_checksum(pgno, logged);
    return {};
  }));
  return same;
}

}  // namespace sluice::storage::apply
