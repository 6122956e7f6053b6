#include "server/roles/commit_confirmer.h"

#include <future>
#include <thread>

#include "fuse/tree_quorum.h"

namespace sluice::server {
namespace {

/// A healthy quorum answers sooner, and a deposed primary's demotion should not be delayed.
constexpr auto kLastRoundLimit = std::chrono::seconds(1);
/// Capture has no event for the end of a copy or of a rename.
constexpr auto kCaptureRetry = std::chrono::milliseconds(2);

void wait_until_idle(ThreadPool& pool) {
  std::promise<void> reached;
  if (pool.post([&reached] { reached.set_value(); })) reached.get_future().wait();
}

}  // namespace

// An earlier process or primary may have left commits that no quorum has, so the first round covers
// everything.
void CommitConfirmer::start() {
  for (const auto& database : store_.list()) changed_.mark(database->name());
  state_ = State::running;
  gate_.lead([this] {
    if (!is_capture_queued_.exchange(true)) capturing_.post([this] { capture_round(); });
  });
}

// A round takes the marks and the manifest's changes away before it has their quorum. So this reads those
// first, and then checks that no round is open, and that none has left anything unconfirmed.
bool CommitConfirmer::has_confirmed_all(std::optional<replication::OutputGate::Generation> since) {
  const auto sequence = gate_.settled(since);
  if (!sequence || !capture_.has_captured_all() || store_.manifest().end() != manifest_cursor_) return false;
  const auto has_quorum = [this](const std::string& name) {
    const auto database = store_.find(name);
    return database == nullptr || quorum_.has(name, database->pos().txid);
  };
  const auto changed = changed_.peek();
  return changed && std::ranges::all_of(*changed, has_quorum) && open_rounds_ == 0 && !has_unconfirmed_ &&
         gate_.settled(since) == sequence;
}

std::string CommitConfirmer::error() const {
  MutexLock lock(mutex_);
  return error_;
}

// A later round can succeed, so the gate's users get Errc::deadline for every cause.
void CommitConfirmer::conclude(replication::OutputGate::Sequence sequence, const Result<void>& outcome) {
  // A failed capture concludes at once, and can overtake an earlier round that waits for the quorum.
  if (MutexLock lock(mutex_); sequence >= reported_sequence_) {
    reported_sequence_ = sequence;
    error_ = outcome.has_error() ? outcome.error().message : "";
  }
  if (outcome.has_error()) ++failures_;
  gate_.conclude(sequence,
                 outcome.has_error() ? make_error(Errc::deadline, outcome.error().message) : outcome);
}

void CommitConfirmer::capture_round() {
  is_capture_queued_ = false;
  const replication::OutputGate::Sequence sequence = gate_.shown();  // first, so that the capture covers it
  if (is_response_waiting_.exchange(false)) capture_.publish_files(storage::OpenFileRule::unless_rewritten);
  const Result<void> captured = capture_commits();
  if (state_ != State::running) return;  // finish() decides
  ++open_rounds_;                        // before the round takes the marks; see has_confirmed_all()
  Result<Round> round = captured.has_value() ? take_changes(sequence) : captured.error();
  if (round.has_error() || (round->is_empty() && open_rounds_ == 1 && !has_unconfirmed_)) {
    --open_rounds_;
    return conclude(sequence, round.has_error() ? round.error() : Result<void>());
  }
  waiting_.post([this, next = std::move(*round)] { await_round(next); });
}

Result<void> CommitConfirmer::capture_commits() {
  const auto matters = [this](const storage::Database& database, const Error& error) {
    return error.code != Errc::in_use && quorum_.needs_quorum(database.name());
  };
  const MonotonicTime deadline = deadline_in(quorum_.timeout());
  for (; state_ == State::running; std::this_thread::sleep_for(kCaptureRetry)) {
    Result<void> captured = capture_.capture_all(matters);
    if (captured.has_value() || monotonic_now() >= deadline) return captured;
    if (captured.error().code != Errc::unavailable && captured.error().code != Errc::busy) return captured;
  }
  return {};
}

Result<CommitConfirmer::Round> CommitConfirmer::take_changes(replication::OutputGate::Sequence sequence) {
  Round round{sequence};
  storage::Manifest::Cursor cursor = manifest_cursor_;
  if (const auto update = store_.manifest().read(cursor)) {
    std::vector<std::string> paths;
    for (const auto& [path, entry] : update->entries) {
      // A directory can hold names of any mode.
      if (entry.type == storage::EntryType::directory || quorum_.needs_quorum(path)) paths.push_back(path);
    }
    for (const storage::DirectoryMove& move : update->moves) paths.push_back(move.from);
    if (!paths.empty()) {
      TRY(fuse::sync_tree_changes(store_, paths));
      round.manifest = cursor;
    }
    manifest_cursor_ = cursor;
  }
  for (const std::string& name : changed_.take()) {
    const auto database = quorum_.needs_quorum(name) ? store_.find(name) : nullptr;
    if (database == nullptr) continue;
    const Txid sendable = round.databases[name] = database->log().sendable();
    if (sendable < database->pos().txid) changed_.mark(name);  // a commit after the capture
  }
  return round;
}

void CommitConfirmer::add_unconfirmed(const Round& round) {
  for (const auto& [name, txid] : round.databases) unconfirmed_.databases[name] = txid;
  unconfirmed_.manifest = std::max(unconfirmed_.manifest, round.manifest);
}

// After a failure, the output that is waiting already would only wait for the same commits again.
void CommitConfirmer::await_round(const Round& round) {
  add_unconfirmed(round);
  if (round.sequence > failed_sequence_) {
    const Result<void> durable = await_unconfirmed();
    if (durable.has_value()) {
      conclude(round.sequence, {});
    } else if (state_ == State::running) {
      failed_sequence_ = gate_.shown();
      conclude(failed_sequence_, durable);
    }
  }
  has_unconfirmed_ = !unconfirmed_.is_empty();
  --open_rounds_;
}

Result<void> CommitConfirmer::await_unconfirmed() {
  for (auto& databases = unconfirmed_.databases; !databases.empty(); databases.erase(databases.begin())) {
    const auto& [name, txid] = *databases.begin();
    TRY(quorum_.wait_for_output(name, txid));
  }
  TRY(quorum_.wait_for_output(unconfirmed_.manifest, tree_mode_));
  unconfirmed_.manifest = 0;
  return {};
}

void CommitConfirmer::finish(bool is_captured) {
  if (state_.exchange(State::finishing) != State::running) return;
  quorum_.limit_output(is_captured ? deadline_in(kLastRoundLimit) : kLongAgo);
  wait_until_idle(capturing_);
  wait_until_idle(waiting_);
  const Result<Round> last = is_captured ? take_changes(0) : make_error(Errc::cancelled, "");
  if (last.has_value()) add_unconfirmed(*last);
  gate_.end_leading(last.has_value() && changed_.take().empty() && await_unconfirmed().has_value());
  capturing_.stop();
  waiting_.stop();
}

}  // namespace sluice::server
