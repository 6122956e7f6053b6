#include "storage/capture/quorum_commit.h"

#include <algorithm>
#include <cerrno>
#include <thread>

namespace sluice::storage {

// A transaction is complete once its commit frame is; its writer, which holds the WRITE lock, only has to
// publish it. A writer that has overwritten its own frames leaves their checksums zero and rewrites the
// headers at the end. The kernel can split each write at a page cache boundary.
Result<std::uint32_t> QuorumCommit::commit_frame(std::uint64_t offset, ByteView data) {
  const std::shared_ptr<File> wal = pipeline_.files().share_wal();
  if (wal == nullptr) return make_error(Errc::not_found, pipeline_.name() + ": cannot read its WAL");
  return detector_.commit_ended_by(*wal, offset, data);
}

Result<void> QuorumCommit::await_quorum(Txid txid, MonotonicTime& deadline, std::optional<Duration> slice) {
  QuorumWaiter& quorum = *context_.options.quorum;
  const MonotonicTime slice_ends = slice ? deadline_in(*slice) : MonotonicTime::max();
  for (;;) {
    Result<void> waited = quorum.wait(pipeline_.name(), txid, std::min(deadline, slice_ends));
    if (waited.has_value() || waited.error().code != Errc::deadline) return waited;
    // One timeout at a time, because a disconnection can shorten the extension.
    const MonotonicTime extended = quorum.progress_deadline(pipeline_.name(), txid);
    deadline = std::max(deadline, std::min(extended, deadline_in(quorum.timeout())));
    const MonotonicTime now = monotonic_now();
    if (now >= deadline) return quorum.wait(pipeline_.name(), txid, now);  // it may just have arrived
    if (now >= slice_ends) return waited;
  }
}

// Captures, syncs and waits for the quorum. Holds no lock while it waits.
Result<void> QuorumCommit::replicate(CapturePipeline::Step capture, MonotonicTime& deadline,
                                     std::optional<Duration> slice) {
  const MonotonicTime busy_limit = slice ? std::min(deadline, deadline_in(*slice)) : deadline;
  for (;;) {
    const MonotonicTime began = monotonic_now();
    pipeline_.open_index();
    Pos before;
    Pos pos;
    std::uint64_t changes = 0;
    Result<void> captured;
    {
      MutexLock lock(pipeline_.mutex_);
      TRY(pipeline_.check_health_locked());
      before = pipeline_.database().pos();
      captured = pipeline_.capture(capture);
      if (pipeline_.database().pos() != before) pipeline_.mark_tentative();
      // A failed capture may have logged only earlier, published commits, which must not keep that mark.
      if (captured.has_error()) pipeline_.track_publication();
      if (captured.has_value()) captured = pipeline_.format_.check_replicated();  // I14
      pos = pipeline_.database().pos();
      changes = pipeline_.durability().file_changes();
      if (captured.has_value() && pos == pipeline_.acknowledged_.pos) {  // no page has changed
        pipeline_.acknowledged_.file_changes = changes;
        return {};
      }
    }
    if (captured.has_error()) {
      if (captured.error().code != Errc::busy || monotonic_now() >= busy_limit) return captured;
      std::this_thread::sleep_for(std::chrono::milliseconds(1));  // a client is connecting
      continue;
    }
    TRY(pipeline_.release_unpublished());
    TRY(pipeline_.make_durable());
    if (pos != before)
      deadline += monotonic_now() - began;  // no member could receive the change set until now
    TRY(await_quorum(pos.txid, deadline, slice));
    MutexLock lock(pipeline_.mutex_);
    if (pipeline_.database().pos() != pos) continue;  // another change set has altered the transaction's base
    // SQLite can roll back until the journal ends, for example if an attached database misses its quorum.
    if (!pipeline_.has_uncaptured_journal()) pipeline_.confirm(pos.txid);
    pipeline_.acknowledged_.pos = pos;
    pipeline_.acknowledged_.file_changes = changes;
    return {};
  }
}

// write(2) holds the inode lock in the kernel, and a client that connects as root needs that lock to chown
// the WAL. A long wait is therefore interrupted with EINTR, and SQLite repeats the write at once.
Result<int> QuorumCommit::write_wal(std::uint64_t offset, ByteView data, FunctionRef<int()> perform,
                                    FunctionRef<bool()> is_fenced) {
  constexpr Duration kLongestWrite = std::chrono::milliseconds(100);
  TRY_ASSIGN(const std::uint32_t frame, commit_frame(offset, data));
  if (frame == 0) {
    commit_offset_.store(0, std::memory_order_relaxed);
    return perform();
  }
  pipeline_.open_index();
  bool may_repeat = false;
  {
    MutexLock lock(pipeline_.mutex_);
    pipeline_.wal_.pending().block_writer();
    // With a private wal-index there is no other client, and a released frame would count as committed.
    may_repeat = pipeline_.files().liveness() == Liveness::live;
  }
  if (const int rc = perform(); rc != 0) {
    MutexLock lock(pipeline_.mutex_);
    pipeline_.wal_.pending().release_writer();
    return rc;
  }
  const MonotonicTime now = system_clock().now();
  // A repeated write, including the rest of one that the kernel has split, keeps its deadline.
  if (commit_offset_.exchange(offset, std::memory_order_relaxed) != offset) {
    commit_began_.store(now);
    commit_deadline_.store(now + context_.options.quorum->timeout());
  }
  MonotonicTime deadline = commit_deadline_.load();
  const auto capture = [&](WalCapture& wal, JournalCapture&) -> Result<void> {
    if (is_fenced())
      return make_error(Errc::io, "its files were renamed, replaced or removed during a commit");
    return wal.capture_unpublished(frame);
  };
  const auto outcome = replicate(capture, deadline, may_repeat ? std::optional(kLongestWrite) : std::nullopt);
  commit_deadline_.store(deadline);
  const bool timed_out = outcome.has_error() && outcome.error().code == Errc::deadline;
  const bool repeat = may_repeat && timed_out && monotonic_now() < deadline;
  // After a fence, the mount takes this lock before it admits new connections, which would read the frame.
  MutexLock lock(pipeline_.mutex_);
  const Result<void> invalidated =
      outcome.has_error() && !repeat && !is_fenced() ? invalidate_frame(offset, data) : Result<void>();
  pipeline_.wal_.pending().release_writer();
  if (context_.stopping.load(std::memory_order_relaxed)) pipeline_.files().set_index(nullptr);
  if (invalidated.has_error()) pipeline_.fail(invalidated.error());
  if (repeat) return EINTR;
  context_.counters.quorum_commits.observe(system_clock().now() - commit_began_.load());
  if (!outcome.has_error()) return 0;
  context_.counters.refused_commits.fetch_add(1, std::memory_order_relaxed);
  return outcome.error();
}

// The writer forgets a refused commit, but SQLite's recovery would find its frames.
Result<void> QuorumCommit::invalidate_frame(std::uint64_t offset, ByteView data) {
  Bytes inverted(data.begin(), data.end());
  for (std::byte& byte : inverted) byte = ~byte;
  const auto wal = context_.store.fs().open(pipeline_.files().path("-wal"), {.write = true});
  if (wal.has_error())  // a client may just have moved the WAL
    return wal.error().code == Errc::not_found ? Result<void>() : wal.error();
  TRY((*wal)->write_at(offset, inverted));
  return (*wal)->sync_data();
}

Result<void> QuorumCommit::capture_for_sync(const sqlite::WalPosition& end) {
  const MonotonicTime deadline = deadline_in(context_.options.quorum->timeout());
  bool is_checkpoint = false;
  for (;; std::this_thread::sleep_for(std::chrono::milliseconds(1))) {
    pipeline_.open_index();
    MutexLock lock(pipeline_.mutex_);
    TRY(pipeline_.check_health_locked());
    Result<void> captured =
        pipeline_.capture([&end](WalCapture& wal, JournalCapture&) { return wal.capture_synced(end); });
    if (captured.has_error() && captured.error().code == Errc::busy && monotonic_now() < deadline) continue;
    TRY(captured);
    TRY(pipeline_.format_.check_replicated());  // I14
    const auto& index = pipeline_.files().index();
    is_checkpoint = index == nullptr || index->is_locked(sqlite::ShmLock::checkpoint);
    break;
  }
  // A checkpoint's sync does not block the writer, so the frames must be synced before they leave. Any other
  // sync is the writer's own, which publishes its commit only after the sync has returned.
  return is_checkpoint ? Result<void>() : pipeline_.release_unpublished();
}

Result<void> QuorumCommit::await_logged(Patience patience) {
  const LatencyTimer timer(&context_.counters.quorum_commits);
  TRY(pipeline_.make_durable());
  MonotonicTime deadline = deadline_in(
      patience == Patience::until_timeout ? context_.options.quorum->timeout() : std::chrono::years(10));
  Result<void> outcome = await_quorum(pipeline_.database().log().sendable(), deadline, std::nullopt);
  if (outcome.has_error()) context_.counters.refused_commits.fetch_add(1, std::memory_order_relaxed);
  return outcome;
}

Result<void> QuorumCommit::commit_unjournaled() {
  {
    MutexLock lock(pipeline_.mutex_);
    TRY(pipeline_.check_health_locked());
    const Pos before = pipeline_.database().pos();
    TRY(pipeline_.capture_unjournaled());
    if (pipeline_.database().pos() != before) pipeline_.mark_tentative();
  }
  const LatencyTimer timer(&context_.counters.quorum_commits);
  const auto nothing = [](WalCapture&, JournalCapture&) { return Result<void>(); };
  MonotonicTime deadline = deadline_in(context_.options.quorum->timeout());
  Result<void> outcome = replicate(nothing, deadline);
  if (outcome.has_error()) context_.counters.refused_commits.fetch_add(1, std::memory_order_relaxed);
  return outcome;
}

Result<void> QuorumCommit::commit_journal() {
  {
    MutexLock lock(pipeline_.mutex_);
    TRY(pipeline_.check_health_locked());
    // A rollback needs no quorum, because it restores acknowledged content.
    const bool rolls_back = pipeline_.journal_.must_roll_back() || pipeline_.acknowledged_.rolling_back;
    if (rolls_back || !pipeline_.journal_.has_uncommitted_pages()) return {};
    if (pipeline_.acknowledged_.file_changes == pipeline_.durability().file_changes()) return {};
    pipeline_.database().log().release_hold();  // set for a journal that was open at a hot restart
  }
  const LatencyTimer timer(&context_.counters.quorum_commits);
  const auto capture = [](WalCapture&, JournalCapture& journal) { return journal.capture(); };
  MonotonicTime deadline = deadline_in(context_.options.quorum->timeout());
  Result<void> outcome = replicate(capture, deadline);
  if (!outcome.has_error()) return outcome;
  context_.counters.refused_commits.fetch_add(1, std::memory_order_relaxed);
  MutexLock lock(pipeline_.mutex_);
  pipeline_.acknowledged_.rolling_back = true;
  pipeline_.database().renew_identity();  // replicas may have seen a schema change that is now reverted
  return outcome;
}

}  // namespace sluice::storage
