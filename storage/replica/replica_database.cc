#include "storage/replica/replica_database.h"

#include <algorithm>

#include "base/log.h"
#include "base/os.h"
#include "storage/ltx/checksum.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/replica/post_check.h"

namespace sluice::storage::apply {
namespace {

constexpr int kAttachWaitMs = 5000;
constexpr int kHotRestartWaitMs = 100;  ///< clients stay connected, and wait for all databases in turn
constexpr std::uint32_t kFullCheckpointFactor = 4;

}  // namespace

LiveReplicaDatabase::LiveReplicaDatabase(ReplicaContext& context, std::shared_ptr<Database> database)
    : context_(context),
      database_(std::move(database)),
      name_(database_->name()),
      awake_(context.awake),
      placement_{context.store, &context.access},
      incoming_(context.store.fs(), context.store.tmp_dir() + "/" + escape_name(name_) + ".spool"),
      checkpoint_at_(context.options.checkpoint_frames),
      full_checkpoint_at_(kFullCheckpointFactor * context.options.checkpoint_frames),
      own_(context.store.fs()) {}

LiveReplicaDatabase::~LiveReplicaDatabase() {
  MutexLock lock(apply_mutex_);
  detach();
}

// ---- state ----

Pos LiveReplicaDatabase::logged() const {
  return failed() ? Pos{} : database_->pos();
}

Pos LiveReplicaDatabase::applied() const {
  MutexLock lock(state_mutex_);
  return applied_;
}

void LiveReplicaDatabase::set_applied(const Pos& pos) {
  MutexLock lock(state_mutex_);
  applied_ = pos;
}

std::uint64_t LiveReplicaDatabase::failures() const {
  MutexLock lock(state_mutex_);
  return failures_;
}

// Every page was written since `failures_before` was read: only a failure after that is still one. A
// checkpoint may fail at any time beside whoever installs; that is why nothing but this takes a failure back.
void LiveReplicaDatabase::heal(std::uint64_t failures_before) {
  MutexLock lock(state_mutex_);
  if (failures_ != failures_before || !failure_) return;
  const Result<void> forgotten = context_.store.markers().remove_unsynced(Marker::sync_failed, name_);
  if (forgotten.has_error())
    LOG_WARN("{}: {}", name_, forgotten.error().to_string());  // the next process asks once more
  failure_.reset();
}

bool LiveReplicaDatabase::failed() const {
  MutexLock lock(state_mutex_);
  return failure_.has_value();
}

void LiveReplicaDatabase::fail(const std::string& why) {
  LOG_ERROR("{}: {}; needs a snapshot from the primary", name_, why);
  MutexLock lock(state_mutex_);
  failure_ = why;
  ++failures_;
}

// ---- opening and closing ----

Result<void> LiveReplicaDatabase::open() {
  MutexLock lock(apply_mutex_);
  if (context_.held != nullptr) {
    TRY_ASSIGN(const auto held, context_.held->take(name_));
    if (held) return adopt(std::move(*held));
  }
  if (context_.options.resume) {
    TRY_ASSIGN(const bool sync_failed, context_.store.markers().exists(Marker::sync_failed, name_));
    if (sync_failed) fail("a sync of its file failed in the process before this one");
    TRY_ASSIGN(const bool resumed, resume());
    if (resumed) return {};
    if (context_.options.locked != nullptr) context_.options.locked->remove(name_);
    // The process before us may have recovered it, and died before it told the kernel that the pages are
    // others.
    placement_.forget_all(name_);
    context_.access.invalidate(name_, 0, 0);
  }
  TRY_ASSIGN(const bool recovered, is_recovered(context_.store, *database_));
  if (!recovered) return recover_live();
  if (context_.options.start_idle && may_become_idle()) {
    start_idle();
    set_applied(database_->pos());
    return {};
  }
  TRY_ASSIGN(auto files, LiveFiles::open(context_.access, name_));
  TRY(files->lock_shared(kAttachWaitMs));
  TRY(attach(std::move(files)));
  if (!failed()) set_applied(database_->pos());
  return {};
}

Result<void> LiveReplicaDatabase::recover_live() {
  std::unique_ptr<LiveFiles> files;
  if (database_->page_count() != 0) {
    auto opened = LiveFiles::open(context_.access, name_);
    if (opened.has_error() && opened.error().code != Errc::not_found) return std::move(opened).error();
    if (opened.has_value()) files = std::move(*opened);
  }
  if (files) {
    const int most_ms = context_.options.resume ? kHotRestartWaitMs : context_.options.exclusive_wait_ms;
    const Result<void> alone = files->lock_exclusive(most_ms);
    if (alone.has_error()) {
      // Somebody reads what the last process left behind: a state that was once committed, but need not be
      // the log's. It cannot be replayed over under their feet; a snapshot can be appended.
      fail("cannot be recovered: " + alone.error().message);
      const auto kept = resume_live(std::move(files));
      return kept.has_error() ? Result<void>(kept.error()) : Result<void>();
    }
    files->forget_left_shm();
    if (context_.held != nullptr) {
      // Of a primary's databases most are whole, and nobody uses them; there can be thousands.
      TRY_ASSIGN(const bool whole, is_recorded(context_.store, *database_));
      if (whole) return take_up_whole(std::move(files));
    }
  }
  TRY_ASSIGN(const Recovered recovered, recover_database(placement_, *database_));
  if (recovered.lacks_space) return continue_without_space(std::move(files), recovered.why);
  if (recovered.change_sets != 0)
    LOG_INFO("{}: replayed {} change sets from the log", name_, recovered.change_sets);
  if (recovered.needs_snapshot) {
    fail(recovered.why);
    return {};
  }
  if (recovered.present) {
    const bool alone = files != nullptr;
    if (alone) {
      context_.access.invalidate(name_, 0, 0);
    } else {
      TRY_ASSIGN(files, LiveFiles::open(context_.access, name_));
      TRY(files->lock_shared(kAttachWaitMs));
    }
    // From EXCLUSIVE straight to SHARED, and only when the write locks are ours: after a hot restart there
    // are clients that can write.
    TRY(attach(std::move(files)));
    if (alone) TRY(live_->files->downgrade());
  }
  if (!failed()) set_applied(database_->pos());
  return {};
}

Result<void> LiveReplicaDatabase::attach(std::unique_ptr<LiveFiles> files) {
  auto live = std::make_unique<Live>(std::move(files));
  TRY(live->files->open_wal(database_->page_size(), kAttachWaitMs));
  live->files->unlock_rest(context_.options.hold_write_locks);
  TRY_ASSIGN(live->index, LiveIndex::create(*live->files, context_.wal_index_process));
  TRY_ASSIGN(live->writer,
             WalWriter::attach(*live->files, *live->index, database_->page_size(), database_->page_count(),
                               database_->pos(), {context_.options.hold_write_locks, kAttachWaitMs}));
  if (live->writer->adopted_frames() && !failed()) fail("its WAL has frames of somebody else");
  locks_complete(*live);
  {
    MutexLock checkpoint_lock(checkpoint_mutex_);
    MutexLock commit_lock(database_->commit_mutex());
    live_ = std::move(live);
    idle_ = false;
    resting_file_.reset();
    content_moving_ = false;
    database_->set_page_source(this);
  }
  reserve_space();
  return {};
}

void LiveReplicaDatabase::locks_complete(Live& live) {
  const bool held = live.writer->holds_write_locks();
  live.files->outlive(held);
  if (held && context_.options.locked != nullptr) context_.options.locked->add(name_);
}

void LiveReplicaDatabase::detach() {
  MutexLock checkpoint_lock(checkpoint_mutex_);
  MutexLock commit_lock(database_->commit_mutex());
  // Without files it may be the destructor, and the context gone.
  if (live_ && context_.options.locked != nullptr) context_.options.locked->remove(name_);
  if (database_->page_source() == this) database_->set_page_source(nullptr);
  live_.reset();
  forwarding_ = false;
  own_.clear();
  idle_ = false;
  resting_file_.reset();
  awake_->gone(*this);
}

void LiveReplicaDatabase::stop() {
  MutexLock lock(apply_mutex_);
  if (stopped_) return;
  stopped_ = true;
  incoming_.reset();
  snapshot_.reset();
  const auto result = checkpoint(Record::now);
  if (result.has_error()) LOG_WARN("{}: last checkpoint: {}", name_, result.error().to_string());
  if (live_ && context_.options.hold_write_locks && context_.access.passthrough()) {
    // Our files keep the mount busy, so the locks go before it does. A client that waits for them would
    // commit here, unseen.
    const Result<void> barred = live_->files->bar_clients();
    if (barred.has_error())
      LOG_ERROR("{}: clients may write until the mount is gone: {}", name_, barred.error().to_string());
  }
  detach();
}

Result<void> LiveReplicaDatabase::quarantine() {
  MutexLock lock(apply_mutex_);
  stopped_ = true;
  incoming_.reset();
  snapshot_.reset();
  // Best effort: the WAL moves along.
  const auto result = checkpoint(Record::now);
  if (result.has_error()) LOG_WARN("{}: last checkpoint: {}", name_, result.error().to_string());
  if (!database_->deleted()) {
    TRY_ASSIGN(const std::string moved, placement_.quarantine(name_, to_hex(database_->pos().txid.value())));
    if (!moved.empty()) {
      LOG_WARN("{}: the primary does not have it; moved to {}", name_, moved);
      TRY(note_discarded(moved));
    }
  }
  detach();
  MutexLock checkpoint_lock(checkpoint_mutex_);
  installed_.reset();
  return SnapshotFiles::clean(context_.store.fs(), install_directory(context_.store), escape_name(name_),
                              true);
}

// PageSource: the commit lock is held, so what is published is the content at the position.
Result<void> LiveReplicaDatabase::read_page(Pgno pgno, ByteSpan out) {
  if (idle_ && !failed()) return read_while_idle(pgno, out);
  if (!live_ || content_moving_ || failed()) {
    return make_error(Errc::busy, name_ + ": the content is being replaced");
  }
  const WalWriter::View view = live_->writer->view();
  if (out.size() != view.page_size || pgno == Pgno(0) || pgno.value() > view.header.page_count) {
    return make_error(Errc::invalid_argument,
                      fmt::format("{}: no page {} of {} bytes", name_, pgno, out.size()));
  }
  // A frame stays good until the WAL starts over, which needs the commit lock.
  if (const std::uint32_t frame = live_->index->find(pgno, view.header.mx_frame); frame != 0) {
    const std::uint64_t at = sqlite::frame_offset(view.page_size, frame) + sqlite::kWalFrameHeaderSize;
    return read_full(live_->files->wal(), at, out, live_->files->wal_name());
  }
  return read_full(live_->files->database(), std::uint64_t{pgno.value() - 1} * view.page_size, out, name_);
}

// ---- change sets ----

Result<void> LiveReplicaDatabase::begin_change_set(const IncomingChangeSet& head) {
  MutexLock lock(apply_mutex_);
  incoming_.reset();
  if (stopped_) return make_error(Errc::cancelled, name_ + ": stopped");
  if (const auto pass = admit(head.epoch); pass.has_error())
    return with_context(name_ + ": change set", pass.error());  // I4
  if (head.pre != logged()) {                                   // I4
    return make_error(Errc::position, fmt::format("{}: change set follows {}, the database is at {}", name_,
                                                  head.pre, logged()));
  }
  if (head.post.txid <= head.pre.txid || head.length == 0 || !valid_page_size(head.page_size)) {
    return make_error(Errc::corrupt, fmt::format("{}: impossible change set {} of {} bytes, page size {}",
                                                 name_, head.post.txid, head.length, head.page_size));
  }
  if (failed() && live_ && head.post.txid < database_->pos().txid) {
    // The history from its beginning, to readers who have seen more.
    return make_error(Errc::position,
                      fmt::format("{}: its readers must not go back to {}", name_, head.post.txid));
  }
  // The stream goes on from the log: what a snapshot that was broken off has brought is of no use.
  forget_summary();
  snapshot_.reset();
  incoming_.begin(head);
  return {};
}

Result<void> LiveReplicaDatabase::change_set_bytes(ByteView bytes) {
  MutexLock lock(apply_mutex_);
  if (!incoming_.active()) return make_error(Errc::invalid_argument, name_ + ": no change set was begun");
  Result<void> added = incoming_.add(bytes);
  if (added.has_error()) database_->note_attempt(added);
  return added;
}

void LiveReplicaDatabase::abort_change_set() {
  MutexLock lock(apply_mutex_);
  incoming_.reset();
}

Result<void> LiveReplicaDatabase::finish_change_set() {
  MutexLock lock(apply_mutex_);
  if (!incoming_.active()) return make_error(Errc::invalid_argument, name_ + ": no change set was begun");
  Result<void> finished = stopped_ ? make_error(Errc::cancelled, "stopped") : wake();
  if (!finished.has_error()) finished = finish_by_kind();
  incoming_.reset();
  database_->note_attempt(finished);
  if (sums_.capacity() > 65536) std::vector<Database::PageSum>().swap(sums_);
  if (finished.has_error()) return with_context(name_, std::move(finished).error());
  if (live_) awake_->used(*this);
  context_.changed(name_);
  return {};
}

Result<void> LiveReplicaDatabase::finish_by_kind() {
  const IncomingChangeSet& head = incoming_.head();
  if (head.pre != logged()) return make_error(Errc::position, fmt::format("no longer at {}", head.pre));
  if (forwarding_) {
    TRY_ASSIGN(const bool own, apply_own());
    if (own) return {};
    TRY(yield_to_primary());
  }
  if (failed()) return install_incoming_as_snapshot();
  if (head.commit == 0) return remove_by_incoming();
  if (database_->page_count() == 0) return create_from_incoming();
  if (!live_) return make_error(Errc::internal, "the database file is not open");
  if (head.page_size != database_->page_size()) return replace_by_incoming();
  return apply_to_wal();
}

// Nothing is logged or visible before the whole image was verified: the frames written until then lie behind
// mxFrame.
Result<void> LiveReplicaDatabase::apply_to_wal() {
  WalWriter& writer = *live_->writer;
  const IncomingChangeSet& head = incoming_.head();
  Result<void> begun = writer.begin(false);
  if (begun.has_error()) {
    if (begun.error().code == Errc::internal) fail(begun.error().message);
    return begun;
  }
  const auto append = [&]() NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
    TRY(restart_wal_if_due());
    TRY(decode_incoming([&writer](Pgno pgno, ByteView page) { return writer.add(pgno, page); }));
    // The size changes only with a frame.
    if (sums_.empty() && head.commit != database_->page_count()) TRY(add_page_one());
    TRY(writer.reserve());
    MutexLock lock(database_->commit_mutex());
    TRY(check_post());
    TRY(writer.seal(head.commit));
    TRY(log_incoming());
    // Point of no return: it is logged.
    const Result<void> published = writer.publish(head.post, head.commit);
    if (published.has_error()) fail(published.error().message);
    return published;
  };
  const Result<void> appended = append();
  if (appended.has_error()) {
    writer.cancel();
    return appended;
  }
  set_applied(head.post);
  after_apply();
  return {};
}

Result<void> LiveReplicaDatabase::add_page_one() {
  scratch_.resize(incoming_.head().page_size);
  {
    MutexLock lock(database_->commit_mutex());
    TRY(read_page(Pgno(1), scratch_));
  }
  return live_->writer->add(Pgno(1), scratch_);
}

Result<void> LiveReplicaDatabase::decode_incoming(ltx::PageVisitor visit) {
  sums_.clear();
  return incoming_.decode([&](Pgno pgno, ByteView page) NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
    sums_.push_back({pgno, ltx::page_checksum(pgno, page)});
    return visit(pgno, page);
  });
}

Result<void> LiveReplicaDatabase::check_post() {
  return apply::check_post(*database_, incoming_.head(), sums_, scratch_);
}

Result<void> LiveReplicaDatabase::log_incoming() {
  const IncomingChangeSet& head = incoming_.head();
  TRY_ASSIGN(const auto pass,
             admit(head.epoch));  // I4: a later epoch may have been promised since it began to come
  ChangeLog& log = database_->log();
  RecordInfo info;
  info.epoch = head.epoch;
  info.pre = head.pre;
  info.post = head.post;
  info.min_txid = head.pre.txid.next();
  info.page_size = head.page_size;
  info.commit = head.commit;
  info.timestamp_ms = head.timestamp_ms;
  info.length = head.length;
  Result<void> logged = log.begin_append();
  if (!logged.has_error()) {
    logged = incoming_.copy_to([&log](ByteView bytes) { return log.append_bytes(bytes); });
    if (logged.has_error()) {
      log.abort_append();
    } else {
      logged = database_->finish_received(info, sums_);
    }
  }
  if (!logged.has_error()) return {};
  const auto last = log.last();
  if (last && last->post == head.post) fail("the change log has a change set that the page checksums lack");
  return logged;
}

Result<void> LiveReplicaDatabase::restart_wal_if_due() {
  WalWriter& writer = *live_->writer;
  TRY_ASSIGN(const bool due, writer.restart_due());
  // With a backfill under way there is something left to backfill.
  if (!due || !checkpoint_mutex_.try_lock()) return {};
  Result<void> restarted;
  if (!retained_ && !forwarding_) {
    MutexLock lock(database_->commit_mutex());
    restarted = writer.try_restart();
  }
  checkpoint_mutex_.unlock();
  if (restarted.has_error()) fail(restarted.error().message);  // readers may have seen it or not
  TRY(restarted);
  if (writer.view().header.mx_frame != 0) return {};
  checkpoint_at_ = context_.options.checkpoint_frames;
  full_checkpoint_at_ = kFullCheckpointFactor * context_.options.checkpoint_frames;
  return {};
}

void LiveReplicaDatabase::after_apply() {
  const std::uint32_t frames = live_->writer->view().header.mx_frame;
  if (frames < checkpoint_at_) return;
  const ReplicaOptions& options = context_.options;
  checkpoint_at_ = frames + options.checkpoint_frames;
  const auto info = live_->index->checkpoint_info();
  const std::uint32_t rest = frames - std::min(frames, info.has_value() ? info->backfilled : 0);
  const bool short_rest = rest <= kFullCheckpointFactor * options.checkpoint_frames;
  if (frames < full_checkpoint_at_ || (!short_rest && frames < options.max_wal_frames)) {
    post_checkpoint();
    return;
  }
  full_checkpoint_at_ = frames + kFullCheckpointFactor * options.checkpoint_frames;
  const auto result = checkpoint(Record::if_due);
  if (result.has_error()) LOG_WARN("{}: checkpoint: {}", name_, result.error().to_string());
}

Result<Txid> LiveReplicaDatabase::sync() {
  TRY(database_->sync());
  return failed() ? Txid(0) : database_->log().durable();
}

}  // namespace sluice::storage::apply
