#include "storage/replica/replica_database.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "base/log.h"
#include "storage/ltx/delta.h"
#include "storage/recovery/replica_recovery.h"
#include "storage/replica/journal_commit.h"
#include "storage/replica/post_check.h"
#include "storage/replica/replica_opener.h"
#include "storage/sqlite/database_format.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/manifest_applier.h"

namespace sluice::storage {
namespace {

/// How long another node's change waits for a local client's transaction. Other databases need the thread.
constexpr int kOtherWriterWaitMs = 1000;

}  // namespace

LiveReplicaDatabase::LiveReplicaDatabase(ReplicaContext& context, std::shared_ptr<Database> database)
    : context_(context),
      database_(std::move(database)),
      checkpointer_(files_, [this](std::function<void()> task) {
        return context_.pool.post([self = shared_from_this(), run = std::move(task)] { run(); });
      }) {}

LiveReplicaDatabase::~LiveReplicaDatabase() {
  MutexLock lock(apply_mutex_);
  close();
}

// ---- opening and closing ----

Result<void> LiveReplicaDatabase::open() {
  MutexLock lock(apply_mutex_);
  context_.open_databases->add(&files_, weak_from_this());
  TRY(ReplicaOpener(files_, checkpointer_, installer_).open());
  if (!settle_wal()) context_.changed(name_);
  return {};
}

Result<void> LiveReplicaDatabase::check_running() const {
  return stopped_ ? make_error(Errc::cancelled, name_ + ": stopped") : Result<void>();
}

bool LiveReplicaDatabase::idle_checkpoint() {
  const bool quiet = release_write_lock_if_quiet();  // first: a change set can arrive during the checkpoint
  return checkpointer_.try_run(Checkpointer::Record::now) && quiet && tidy_wal_if_quiet();
}

bool LiveReplicaDatabase::release_write_lock_if_quiet() {
  if (forwarder_.local_commit() != LocalCommitState::none) return false;
  if (!apply_mutex_.try_lock()) return false;
  if (files_.accepts_appends()) files_.writer().release_deferred();
  apply_mutex_.unlock();
  return true;
}

bool LiveReplicaDatabase::tidy_wal_if_quiet() {
  if (!apply_mutex_.try_lock()) return false;
  const bool settled = settle_wal();
  if (!stopped_ && !forwarder_.active() && files_.accepts_appends() && !health_.failed()) {
    if (const Result<void> shrunk = checkpointer_.shrink_wal(); shrunk.has_error())
      LOG_WARN("{}: cannot shrink its WAL: {}", name_, shrunk.error().message);
  }
  apply_mutex_.unlock();
  return settled;
}

bool LiveReplicaDatabase::settle_wal() {
  if (stopped_) return true;
  if (forwarder_.active()) return !context_.store.options().keep_rollback_mode;
  const bool had_shared_wal = !files_.has_private_wal();
  const bool settled = wal_switch_.settle();
  if (had_shared_wal && files_.has_private_wal()) forwarder_.abandon();
  return settled;
}

bool LiveReplicaDatabase::try_become_idle() {
  if (!apply_mutex_.try_lock()) return false;
  const bool idle = become_idle();
  apply_mutex_.unlock();
  return idle;
}

bool LiveReplicaDatabase::become_idle() {
  const bool in_use = forwarder_.active() || applier_.incoming().active() || receiver_.in_use();
  if (stopped_ || in_use || !files_.accepts_appends() || health_.failed()) return false;
  if (!checkpointer_.try_close_idle()) return false;
  applier_.free_buffers();
  context_.open_databases->closed(&files_);
  return true;
}

void LiveReplicaDatabase::stop_receiving() {
  stopped_ = true;
  applier_.incoming().reset();
  receiver_.discard_pages();
}

void LiveReplicaDatabase::close() {
  files_.close();
  forwarder_.abandon();
}

void LiveReplicaDatabase::stop() {
  MutexLock lock(apply_mutex_);
  if (stopped_) return;
  stop_receiving();
  checkpointer_.try_run(Checkpointer::Record::now);
  if (files_.is_open() && context_.options.hold_write_locks && context_.access.passthrough()) {
    // Open files keep the mount busy, so the locks are released before the unmount. A client that is waiting
    // for them would then commit unnoticed.
    const Result<void> fenced = files_.live().fence_clients();
    if (fenced.has_error())
      LOG_ERROR("{}: clients may write until the mount is gone: {}", name_, fenced.error().to_string());
  }
  close();
}

Result<EpochStore::Pass> LiveReplicaDatabase::admit_discard() {
  MutexLock lock(apply_mutex_);
  return divergence_.admit_discard();
}

Result<void> LiveReplicaDatabase::quarantine() {
  MutexLock lock(apply_mutex_);
  stop_receiving();
  // An error is harmless, because the WAL is moved too.
  checkpointer_.try_run(Checkpointer::Record::now);
  if (!database_->deleted()) {
    TRY_ASSIGN(const std::string moved,
               context_.placement().quarantine(name_, to_hex(database_->pos().txid.value())));
    if (!moved.empty()) {
      LOG_WARN("{}: the primary does not have it; moved to {}", name_, moved);
      TRY(divergence_.report_discarded(moved));
    }
  }
  close();
  return installer_.remove_snapshots();
}

Result<void> LiveReplicaDatabase::take_write_locks() {
  constexpr int kClientWaitMs = 1000;  // short: the cluster accepts no writes during a promotion
  MutexLock lock(apply_mutex_);
  const Result<void> ended = forwarder_.reclaim(kClientWaitMs);
  if (health_.failed()) return {};  // the promotion refuses or withholds this copy
  TRY(ended);
  if (!files_.has_private_wal()) settle_wal();  // a primary would keep a WAL that is no longer needed
  if (!files_.accepts_appends()) return {};
  if (files_.has_private_wal()) {  // it cannot be handed over, so the file has to get its commits
    for (const MonotonicTime deadline = deadline_in(std::chrono::milliseconds(kClientWaitMs));;) {
      TRY_ASSIGN(const BackfillResult done, checkpointer_.run(Checkpointer::Record::if_due));
      if (done.complete) return {};
      if (monotonic_now() >= deadline) return make_error(Errc::busy, name_ + " is still being read");
    }
  }
  TRY(files_.hold_write_locks(kClientWaitMs));
  // These locks must be exclusive: a reader's shared lock would block the new primary's writers.
  return files_.live().lock(sqlite::ShmLock::write, 2, kClientWaitMs);
}

// I11: the locks of fenced connections stay on the old inodes. The log has every commit, so crash recovery
// completes the database file. Recovery needs exclusive access, so new opens wait.
Result<void> LiveReplicaDatabase::fence_and_recover() {
  MutexLock lock(apply_mutex_);
  stop_receiving();
  return recover_without_clients();
}

Result<void> LiveReplicaDatabase::disconnect() {
  MutexLock lock(apply_mutex_);
  TRY(check_running());
  if (!files_.accepts_appends() || health_.failed())
    return make_error(Errc::unavailable, name_ + ": its content is not usable here now");
  TRY(forwarder_.reclaim(kOtherWriterWaitMs));
  return reopen_without_clients();
}

// A replacement has fenced the primary's connections, so it need not wait for this node's either.
Result<bool> LiveReplicaDatabase::end_local_transaction(const DatabaseState& next) {
  const Result<void> reclaimed = forwarder_.reclaim(kOtherWriterWaitMs);
  if (reclaimed.has_value()) return false;
  if (reclaimed.error().code != Errc::busy || health_.failed() || next.identity == database_->identity())
    return reclaimed.error();
  // The reversal of a refused commit also changes the identity, and can overtake the refusal that the client
  // awaits.
  if (forwarder_.local_commit() == LocalCommitState::logged) return reclaimed.error();
  LOG_WARN("{}: it has been replaced during a client's write transaction; fencing the connections", name_);
  forwarder_.refuse_commits();
  TRY(reopen_without_clients());
  return true;
}

Result<void> LiveReplicaDatabase::reopen_without_clients() {
  TRY(health_.fail_on_error(recover_without_clients()));
  return health_.fail_on_error(ReplicaOpener(files_, checkpointer_, installer_).open());
}

Result<void> LiveReplicaDatabase::recover_without_clients() {
  Store& store = context_.store;
  {
    MutexLock checkpoint_lock(checkpointer_.mutex());
    if (files_.is_open()) files_.set_blocked(true);
    checkpointer_.set_pending_snapshot(nullptr);  // recover_database() handles the snapshot's marker
    MutexLock commit_lock(database_->commit_mutex());
    files_.set_replacing(true);
  }
  if (context_.options.locked != nullptr) context_.options.locked->remove(name_);
  const auto recover = [&]() -> Result<void> {
    TRY(database_->sync());  // decision 0001: the log is durable before the database file changes
    TRY(checkpoint_retained_wal(store, name_));
    TRY_ASSIGN(const Recovered recovered, recover_database(Placement{store}, *database_));
    return recovered.lacks_space ? make_error(Errc::no_space, recovered.why) : Result<void>();
  };
  // After an error or a hot restart, the marker makes ReplicaOpener repeat the fence and the recovery.
  const Result<void> marked = store.markers().create_unsynced(Marker::new_file, name_);
  if (marked.has_error()) LOG_WARN("{}: {}", name_, marked.error().message);
  const Result<void> recovered = context_.access.supersede(name_, recover);
  context_.placement().forget_all(name_);
  close();
  TRY(recovered);
  return store.markers().remove_unsynced(Marker::new_file, name_);
}

bool LiveReplicaDatabase::is_kept_in_wal_mode() {
  MutexLock lock(apply_mutex_);
  return files_.is_open() && !files_.has_private_wal() && context_.access.has_clients(name_) &&
         sqlite::is_rollback_database(WalSwitch(files_, checkpointer_).logged_page_one());
}

Result<void> LiveReplicaDatabase::prepare_hand_over() {
  const auto done = checkpointer_.run(Checkpointer::Record::if_due);
  return done.has_error() ? make_error(Errc::unavailable, done.error().message) : Result<void>();
}

Result<void> LiveReplicaDatabase::hand_over(RoleChangeLocks& held) {
  MutexLock lock(apply_mutex_);
  applier_.incoming().reset();
  receiver_.reset();
  if (files_.is_open() && context_.allows_idle()) become_idle();
  stopped_ = true;
  Result<void> kept;
  if (files_.is_open()) {
    auto locked = checkpointer_.release_for_promotion();
    if (locked.has_error()) {
      kept = locked.error();
    } else if (locked->files != nullptr) {
      held.put(name_, std::move(*locked));
    }
  }
  close();
  return kept;
}

// ---- change sets ----

void LiveReplicaDatabase::follow(const History& history) {
  MutexLock lock(apply_mutex_);
  divergence_.follow(history);
}

Result<void> LiveReplicaDatabase::admit_change_set(const ChangeSetHeader& head) {
  TRY(check_running());
  end_capture_hold();  // or the log would join the new record to the held one
  TRY(applier_.check_head(head));
  receiver_.reset();  // the stream continues from the log, so an interrupted snapshot is obsolete
  return {};
}

Result<void> LiveReplicaDatabase::begin_change_set(const ChangeSetHeader& head) {
  MutexLock lock(apply_mutex_);
  applier_.incoming().reset();
  TRY(admit_change_set(head));
  applier_.incoming().begin(head);
  return {};
}

PartialChangeSet LiveReplicaDatabase::partial_change_set() {
  MutexLock lock(apply_mutex_);
  const Incoming& incoming = applier_.incoming();
  return incoming.active() ? PartialChangeSet{incoming.head().pos, incoming.received()} : PartialChangeSet{};
}

Result<void> LiveReplicaDatabase::resume_change_set(const ChangeSetHeader& head, std::uint64_t offset) {
  MutexLock lock(apply_mutex_);
  Result<void> resumed = admit_change_set(head);
  if (resumed.has_value() && !applier_.incoming().resume(head, offset))
    resumed = make_error(Errc::unavailable, name_ + ": this node lacks the beginning of the change set");
  if (resumed.has_error()) applier_.incoming().reset();
  return resumed;
}

Result<void> LiveReplicaDatabase::change_set_bytes(ByteView bytes) {
  MutexLock lock(apply_mutex_);
  if (!applier_.incoming().active())
    return make_error(Errc::invalid_argument, name_ + ": no change set was begun");
  Result<void> added = applier_.incoming().add(bytes);
  if (added.has_error()) {
    database_->note_attempt(added);
    forwarder_.fail_sent_commit();
  }
  if (forwarder_.local_commit() == LocalCommitState::sent) context_.options.listener->on_progress(name_);
  return added;
}

// The analysis cannot follow a held lock into a lambda.
Result<Bytes> LiveReplicaDatabase::expand_delta(const ChangeSetHeader& head, ByteView delta) {
  MutexLock lock(apply_mutex_);
  TRY(check_running());
  TRY(applier_.check_head(head));
  ltx::Header header;
  header.page_size = head.page_size;
  header.commit = head.commit;
  header.min_txid = head.pre.txid.next();
  header.max_txid = head.pos.txid;
  header.timestamp_ms = head.timestamp_ms;
  header.pre_apply_checksum = head.pre.checksum.value();
  return ltx::expand_delta(delta, header, head.pos.checksum,
                           [this](Pgno pgno, ByteSpan page)
                               NO_THREAD_SAFETY_ANALYSIS { return files_.lock_and_read_page(pgno, page); });
}

void LiveReplicaDatabase::abort_change_set() {
  MutexLock lock(apply_mutex_);
  applier_.incoming().reset();
}

Result<void> LiveReplicaDatabase::finish_change_set() {
  MutexLock lock(apply_mutex_);
  if (!applier_.incoming().active())
    return make_error(Errc::invalid_argument, name_ + ": no change set was begun");
  const DatabaseState before = database_->state();
  Result<void> finished = stopped_ ? make_error(Errc::cancelled, "stopped") : files_.reopen_if_idle();
  if (!finished.has_error()) finished = apply_incoming();
  if (!files_.is_open()) forwarder_.abandon();
  applier_.finish();
  database_->note_attempt(finished);
  report_blocked(finished);
  if (finished.has_error()) {
    forwarder_.fail_sent_commit();
    return with_context(name_, std::move(finished).error());
  }
  // I13: if a promotion has undone a deletion, an ordinary commit can reach the position of the new entry.
  const ManifestEntry listed = context_.store.manifest().find(name_);
  if (before.commit != 0 && listed.listed_at.is_after(before) &&
      !listed.listed_at.is_after(database_->state()))
    ManifestApplier(context_.placement()).database_arrived(name_);
  if (files_.is_open()) context_.open_databases->used(&files_);
  if (!files_.has_private_wal()) settle_wal();
  context_.changed(name_);
  return {};
}

void LiveReplicaDatabase::report_blocked(const Result<void>& outcome) {
  const bool blocked = outcome.has_error() && outcome.error().code == Errc::busy;
  if (std::exchange(reported_blocked_, blocked) || blocked)
    database_->set_warning(blocked ? "replication waits for a lock: " + outcome.error().message : "");
}

Result<void> LiveReplicaDatabase::apply_incoming() {
  const ChangeSetHeader& head = applier_.incoming().head();
  if (head.pre != files_.logged())
    return make_error(Errc::position, fmt::format("no longer at {}", head.pre));
  if (forwarder_.active() && head.commit == 0 && !health_.failed()) {
    forwarder_.refuse_commits();  // the deletion fences the client, so it need not wait for the transaction
    return installer_.delete_by_incoming();
  }
  if (forwarder_.active()) {
    TRY_ASSIGN(const bool local, forwarder_.log_if_local());
    if (local) return {};
    TRY(end_local_transaction(head));
  }
  if (health_.failed()) {
    receiver_.reset();
    return installer_.install_incoming();
  }
  if (head.commit == 0) return installer_.delete_by_incoming();
  if (database_->page_count() == 0) return installer_.create_from_incoming();
  if (!files_.is_open()) return make_error(Errc::internal, "the database file is not open");
  if (head.page_size != database_->page_size() || head.identity != database_->identity())
    return installer_.replace_by_incoming();
  if (files_.has_private_wal()) return append_in_rollback_mode();
  files_.writer().defer_release();
  return applier_.append_to_wal();
}

// The analysis cannot follow a held lock into a lambda.
Result<void> LiveReplicaDatabase::append_in_rollback_mode() {
  if (context_.options.listener->awaits_commit(name_, applier_.incoming().head().pos))
    return checkpointer_.append_for_client(
        [this]() NO_THREAD_SAFETY_ANALYSIS { return applier_.append_to_wal(); });
  const auto decode = [this](ltx::PageVisitor visit)
                          NO_THREAD_SAFETY_ANALYSIS { return applier_.incoming().decode(visit); };
  TRY(wal_switch_.prepare(peek_page_one(decode)));
  return applier_.append_to_wal();
}

// A demotion can end capture while the log holds an uncertain commit back. That commit must not leave the
// node while the content is unusable. Once a snapshot has repaired the copy, the hold would only
// block acknowledgements.
void LiveReplicaDatabase::end_capture_hold() {
  if (!health_.failed()) database_->log().release_hold();
}

Result<Txid> LiveReplicaDatabase::sync() {
  end_capture_hold();
  TRY(database_->sync());
  TRY(context_.store.manifest_file().sync());  // an acknowledged database must keep its owner and mode
  return health_.failed() ? Txid(0) : database_->log().sendable();
}

// ---- snapshots ----

void LiveReplicaDatabase::seed_snapshot(const std::string& source) {
  MutexLock lock(apply_mutex_);
  if (!database_->deleted() || source == name_) return;
  database_->set_branched_from(source);  // for the replicas of this replica
  receiver_.begin_seed(context_.store.find(source));
}

std::uint64_t LiveReplicaDatabase::take_seeded_bytes() {
  MutexLock lock(apply_mutex_);
  return receiver_.take_seeded_bytes();
}

Result<bool> LiveReplicaDatabase::prepare_summary(PageSummary& summary) {
  MutexLock lock(apply_mutex_);
  TRY(check_running());
  if (!receiver_.continue_seed()) return false;
  if (!receiver_.summarizing()) {
    TRY(files_.reopen_if_idle());
    // Save before the transfer, which would be wasted if lost+found has no space.
    if (const Result<void> saved = divergence_.save_diverged(); saved.has_error()) {
      database_->note_attempt(saved);
      return saved.error();
    }
    applier_.incoming().reset();
    receiver_.begin_summary();
  }
  return receiver_.continue_summary(summary);
}

Result<void> LiveReplicaDatabase::summary_page_sums(Pgno first, std::span<std::uint64_t> out) {
  MutexLock lock(apply_mutex_);
  return receiver_.summary_page_sums(first, out);
}

Result<void> LiveReplicaDatabase::begin_snapshot(std::uint32_t page_size, std::uint32_t) {
  MutexLock lock(apply_mutex_);
  TRY(check_running());
  return receiver_.begin(page_size);
}

Result<void> LiveReplicaDatabase::snapshot_page(Pgno pgno, ByteView content) {
  MutexLock lock(apply_mutex_);
  return receiver_.add_page(pgno, content);
}

Result<void> LiveReplicaDatabase::finish_snapshot(const DatabaseState& end) {
  MutexLock lock(apply_mutex_);
  // The analysis cannot follow a held lock through FunctionRef.
  const Result<void> finished =
      receiver_.finish([&](auto& snapshot) NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
        applier_.incoming().reset();
        TRY(check_running());
        TRY(files_.reopen_if_idle());
        TRY_ASSIGN(const bool is_fenced, end_local_transaction(end));
        if (is_fenced) return make_error(Errc::position, "its recovery has removed the received pages");
        return installer_.install(snapshot, end);
      });
  if (!files_.is_open()) forwarder_.abandon();
  report_blocked(finished);
  TRY(finished);
  if (!files_.has_private_wal()) settle_wal();
  context_.changed(name_);
  return {};
}

void LiveReplicaDatabase::abort_snapshot() {
  MutexLock lock(apply_mutex_);
  receiver_.abort();
}

void LiveReplicaDatabase::mark_damaged(std::span<const Pgno> pages) {
  MutexLock lock(apply_mutex_);
  receiver_.mark_damaged(pages);
}

std::size_t LiveReplicaDatabase::damaged() {
  MutexLock lock(apply_mutex_);
  return receiver_.damaged();
}

// ---- renames ----

// The analysis cannot follow locks that are chosen at run time.
Result<void> LiveReplicaDatabase::rename_from(LiveReplicaDatabase& source,
                                              const Rename& rename) NO_THREAD_SAFETY_ANALYSIS {
  CHECK(&source != this);
  const auto [lower, higher] = std::minmax({&apply_mutex_, &source.apply_mutex_}, std::less<>());
  MutexLock first_lock(*lower);
  MutexLock second_lock(*higher);
  TRY(check_running());
  TRY(source.check_running());
  if (source.logged() != rename.source())
    return make_error(Errc::position, fmt::format("{} is not at {}", source.name_, rename.source()));
  applier_.incoming().reset();
  receiver_.reset();
  source.applier_.incoming().reset();
  source.receiver_.reset();
  if (source.forwarder_.active()) source.forwarder_.refuse_commits();  // as for a deletion

  // A file at the target may have readers, or a connection that waits for the database to arrive.
  TRY_ASSIGN(const bool has_file, context_.store.fs().exists(context_.store.backing_path(name_)));
  const bool can_move = !has_file && database_->deleted() && !files_.is_open() && !health_.failed();
  const Result<bool> moved = can_move ? installer_.move_from(source.installer_, rename) : Result<bool>(false);
  const Result<void> renamed = moved.has_error() ? moved.error()
                               : *moved          ? Result<void>()
                                                 : copy_from(source, rename);
  if (!source.files_.is_open()) source.forwarder_.abandon();
  if (!files_.is_open()) forwarder_.abandon();
  database_->note_attempt(renamed);
  TRY(renamed);
  LOG_INFO("{}: renamed to {}", source.name_, name_);
  if (files_.is_open()) context_.open_databases->used(&files_);
  context_.changed(name_);
  return {};
}

// The analysis cannot follow a held lock into a lambda.
Result<void> LiveReplicaDatabase::copy_from(LiveReplicaDatabase& source,
                                            const Rename& rename) NO_THREAD_SAFETY_ANALYSIS {
  const DatabaseState& first = rename.first;
  TRY(end_local_transaction(first));
  TRY(receiver_.begin(first.page_size));
  Bytes page(first.page_size);
  for (std::uint64_t p = 1; p <= first.commit; ++p) {
    const Pgno pgno(static_cast<std::uint32_t>(p));
    if (pgno == lock_page(first.page_size)) continue;
    TRY(source.files_.lock_and_read_page(pgno, page));
    TRY(receiver_.add_page(pgno, page));
  }
  TRY(receiver_.finish([&](auto& snapshot) NO_THREAD_SAFETY_ANALYSIS -> Result<void> {
    TRY(files_.reopen_if_idle());
    return installer_.install(snapshot, first);
  }));
  const Result<void> deleted = source.installer_.delete_source(rename);
  if (deleted.has_error()) LOG_WARN("{}: {}", source.name_, deleted.error().message);  // its stream follows
  return {};
}

Result<void> LiveReplicaDatabase::delete_source(const Rename& rename) {
  MutexLock lock(apply_mutex_);
  TRY(check_running());
  if (forwarder_.active()) forwarder_.refuse_commits();
  Result<void> deleted = installer_.delete_source(rename);
  if (!files_.is_open()) forwarder_.abandon();
  return deleted;
}

// ---- write forwarding ----

Result<void> LiveReplicaDatabase::delegate_write_lock(Epoch epoch) {
  MutexLock lock(apply_mutex_);
  TRY(check_running());
  if (files_.has_private_wal()) return make_error(Errc::busy, name_ + " has no WAL");
  return forwarder_.delegate(epoch);
}

Result<void> LiveReplicaDatabase::reclaim_write_lock(int wait_ms) {
  MutexLock lock(apply_mutex_);
  return forwarder_.reclaim(wait_ms);
}

// A lone writer always holds a read mark when its frames are appended, so only this call can restart its WAL.
void LiveReplicaDatabase::checkpoint() {
  MutexLock lock(apply_mutex_);
  if (stopped_ || forwarder_.active() || !files_.accepts_appends() || health_.failed()) return;
  if (!checkpointer_.try_run(Checkpointer::Record::if_due) || files_.begin_append(false).has_error()) return;
  ignore_error(checkpointer_.restart_wal_if_due(), "an error fails the database");
  files_.writer().cancel();
}

// ---- write forwarding in rollback mode ----

void LiveReplicaDatabase::between_backfills(FunctionRef<void()> action) {
  MutexLock lock(checkpointer_.mutex());
  action();
}

Result<Pos> LiveReplicaDatabase::begin_journal_transaction(Epoch epoch) {
  MutexLock lock(apply_mutex_);
  TRY(check_running());
  if (health_.failed() || !files_.accepts_appends())
    return make_error(Errc::unavailable, name_ + ": its content is not usable here now");
  if (const auto pass = divergence_.admit(epoch); pass.has_error()) return pass.error();
  if (!files_.has_private_wal() || health_.applied() != database_->pos())
    return make_error(Errc::busy, name_ + " has changed since the client read it");
  return database_->pos();
}

Result<JournalCommit> LiveReplicaDatabase::make_journal_commit(const PendingFile& file, const Pos& base,
                                                               Epoch epoch) {
  MutexLock lock(database_->commit_mutex());
  if (!files_.has_private_wal() || files_.logged() != base)
    return make_error(Errc::position, name_ + " has changed during the transaction");
  return encode_journal_commit(files_, file, epoch);
}

void LiveReplicaDatabase::end_journal_transaction() {
  MutexLock lock(apply_mutex_);
  if (!settle_wal()) context_.blocked(name_);
}

}  // namespace sluice::storage
