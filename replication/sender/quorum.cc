#include "replication/sender/quorum.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace sluice::replication {

namespace {

constexpr auto kMembershipPollInterval =
    std::chrono::milliseconds(50);  // polled: membership has no change event
/// The lowest speed at which a member is expected to verify, log and sync what it has received.
constexpr std::uint64_t kSlowestAppliedBytesPerMs = 20'000;
constexpr std::uint64_t kLongestApplyMs = 3'600'000;

Duration time_to_apply(std::uint64_t bytes) {
  return std::chrono::milliseconds(std::min(bytes / kSlowestAppliedBytesPerMs, kLongestApplyMs));
}

}  // namespace

std::size_t Quorum::copies_needed(std::string_view database) const {
  std::size_t members = 1;
  if (options_.membership != nullptr) {
    const auto voters = options_.membership->voters();
    for (const std::vector<NodeId>& others : *voters) members = std::max(members, others.size() + 1);
  }
  return needed(database).copies_of(members);
}

// A position that had its quorum before a change of the members keeps it: the change waits until the next
// members hold that position too.
bool Quorum::is_satisfied(const Holdings& holdings, const Waiter& waiter) const {
  if (waiter.position == 0) return true;
  const std::size_t others = waiter.mode.copies - 1;
  if (others > 0 && (holdings.held.size() < others || holdings.held[others - 1] < waiter.position))
    return false;
  if (!waiter.mode.majority || holdings.held_by_majority >= waiter.position) return true;
  CHECK(options_.membership != nullptr);
  const auto voters = options_.membership->voters();
  return !voters->empty() && std::ranges::all_of(*voters, &std::vector<NodeId>::empty);  // the only member
}

// Asynchronous databases are recorded too, because a rename can give them a name that needs a quorum.
void Quorum::record(NodeId member, const std::string& database, Txid txid) {
  MutexLock lock(mutex_);
  Holdings& holdings = databases_[database];
  const Position before = std::exchange(holdings.members[member], txid.value());
  if (before != 0 && before < txid.value()) end_apply_time(holdings, member);
  if (before < txid.value()) has_failed_ = false;
  count(holdings);
}

void Quorum::record_manifest(NodeId member, storage::Manifest::Cursor end) {
  MutexLock lock(mutex_);
  if (std::exchange(manifest_.members[member], end) < end) {
    end_apply_time(manifest_, member);
    has_failed_ = false;
  }
  count(manifest_);
}

void Quorum::note_progress(NodeId member, const std::string& database, std::uint64_t partial_bytes) {
  MutexLock lock(mutex_);
  MonotonicTime& busy_until = databases_[database].busy_until[member];
  busy_until = std::max(busy_until, deadline_in(time_to_apply(partial_bytes)));
}

void Quorum::note_file_progress(NodeId member, std::uint64_t partial_bytes) {
  MutexLock lock(mutex_);
  MonotonicTime& busy_until = manifest_.busy_until[member];
  busy_until = std::max(busy_until, deadline_in(time_to_apply(partial_bytes)));
}

void Quorum::end_apply_time(Holdings& holdings, NodeId member) {
  if (const auto busy = holdings.busy_until.find(member); busy != holdings.busy_until.end())
    busy->second = std::min(busy->second, monotonic_now());
}

MonotonicTime Quorum::progress_deadline(const std::string& database, Txid txid) {
  const storage::SyncMode mode = options_.needed(database);
  MutexLock lock(mutex_);
  return progress_deadline(databases_[database], txid.value(), mode);
}

// The slowest of the members that the change needs decides. The progress of the others cannot complete it.
MonotonicTime Quorum::progress_deadline(const Holdings& holdings, Position position,
                                        storage::SyncMode mode) const {
  constexpr MonotonicTime kHasPosition = MonotonicTime::max();
  std::map<NodeId, MonotonicTime> busy_until = holdings.busy_until;
  for (const auto& [node, time] : manifest_.busy_until) {
    MonotonicTime& latest = busy_until.try_emplace(node, time).first->second;
    latest = std::max(latest, time);
  }
  for (const auto& [node, held] : holdings.members)
    if (held >= position) busy_until[node] = kHasPosition;
  const Membership::Voters everyone(1);
  const auto voters = options_.membership != nullptr ? options_.membership->voters() : nullptr;
  MonotonicTime slowest = kHasPosition;
  for (const std::vector<NodeId>& others : voters != nullptr ? *voters : everyone) {
    std::vector<MonotonicTime> times;
    for (const auto& [node, time] : busy_until)
      if (voters == nullptr || std::ranges::count(others, node) != 0) times.push_back(time);
    const std::size_t needed = mode.copies_of(others.size() + 1) - 1;
    if (needed > times.size()) return kLongAgo;
    std::ranges::sort(times, std::greater<>());
    if (needed != 0) slowest = std::min(slowest, times[needed - 1]);
  }
  return slowest == kHasPosition ? kLongAgo : slowest + options_.timeout;
}

void Quorum::count(Holdings& holdings) {
  Membership::Voters everyone;
  const auto voters = options_.membership != nullptr ? options_.membership->voters() : nullptr;
  if (voters == nullptr) {
    everyone.emplace_back();
    for (const auto& [node, held] : holdings.members) everyone.back().push_back(node);
  }
  // Each is the lowest position over all lists.
  std::optional<std::vector<Position>> held;
  std::optional<Position> held_by_majority;
  for (const std::vector<NodeId>& others : voters != nullptr ? *voters : everyone) {
    std::vector<Position> sorted;
    sorted.reserve(others.size());
    for (const NodeId node : others) {
      const auto found = holdings.members.find(node);
      sorted.push_back(found != holdings.members.end() ? found->second : 0);
    }
    std::ranges::sort(sorted, std::greater<>());
    if (!sorted.empty())
      held_by_majority = std::min(held_by_majority.value_or(UINT64_MAX), sorted[(sorted.size() + 1) / 2 - 1]);
    if (held) sorted.resize(std::min(sorted.size(), held->size()));
    for (std::size_t i = 0; held && i < sorted.size(); ++i) sorted[i] = std::min(sorted[i], (*held)[i]);
    held = std::move(sorted);
  }
  if (!held) return;
  holdings.held.resize(std::max(holdings.held.size(), held->size()));
  for (std::size_t i = 0; i < held->size(); ++i) holdings.held[i] = std::max(holdings.held[i], (*held)[i]);
  holdings.held_by_majority = std::max(holdings.held_by_majority, held_by_majority.value_or(0));
  for (Waiter* const waiter : holdings.waiters)
    if (is_satisfied(holdings, *waiter)) waiter->woken.notify_one();
}

void Quorum::forget(NodeId member) {
  MutexLock lock(mutex_);
  for (auto& [name, holdings] : databases_) {
    holdings.members.erase(member);
    end_apply_time(holdings, member);  // it has one timeout to connect again and continue
  }
  manifest_.members.erase(member);
}

Result<void> Quorum::wait(const std::string& database, Txid txid, MonotonicTime deadline) {
  Waiter waiter{Change::commit, txid.value(), options_.needed(database), deadline};
  if (!waiter.mode.waits()) return {};
  MutexLock lock(mutex_);
  return block(databases_[database], waiter, [&] { return fmt::format("commit {} of {}", txid, database); });
}

Result<void> Quorum::wait_for_database(const std::string& database, Txid txid, storage::SyncMode mode) {
  if (!options_.needed(database).waits()) options_.hurry(database);
  Waiter waiter{Change::tree, txid.value(), mode, deadline_in(options_.timeout)};
  MutexLock lock(mutex_);
  return block_while_progressing(databases_[database], waiter,
                                 [&] { return fmt::format("commit {} of {}", txid, database); });
}

Result<void> Quorum::block_while_progressing(Holdings& holdings, Waiter& waiter,
                                             FunctionRef<std::string()> what) {
  for (;;) {
    Result<void> waited = block(holdings, waiter, what);
    if (waited.has_value() || waited.error().code != Errc::deadline) return waited;
    // A disconnection can shorten the extension.
    waiter.deadline =
        std::min(progress_deadline(holdings, waiter.position, waiter.mode), deadline_in(options_.timeout));
    if (waiter.change == Change::output) waiter.deadline = std::min(waiter.deadline, output_ends_);
    if (monotonic_now() >= waiter.deadline) return waited;
  }
}

Result<void> Quorum::wait_for_manifest(storage::Manifest::Cursor end, storage::SyncMode mode) {
  Waiter waiter{Change::tree, end, mode, deadline_in(options_.timeout)};
  MutexLock lock(mutex_);
  return block_while_progressing(manifest_, waiter, [] { return std::string("the change of the manifest"); });
}

bool Quorum::has(const std::string& database, Txid txid) {
  const Waiter waiter{Change::output, txid.value(), options_.needed(database), kLongAgo};
  MutexLock lock(mutex_);
  return is_satisfied(databases_[database], waiter);
}

Result<void> Quorum::wait_for_output(const std::string& database, Txid txid) {
  Waiter waiter{Change::output, txid.value(), options_.needed(database), deadline_in(options_.timeout)};
  MutexLock lock(mutex_);
  return block_while_progressing(databases_[database], waiter,
                                 [&] { return fmt::format("commit {} of {}", txid, database); });
}

Result<void> Quorum::wait_for_output(storage::Manifest::Cursor end, storage::SyncMode mode) {
  Waiter waiter{Change::output, end, mode, deadline_in(options_.timeout)};
  MutexLock lock(mutex_);
  return block_while_progressing(manifest_, waiter, [] { return std::string("the change of the manifest"); });
}

void Quorum::limit_output(MonotonicTime end) {
  MutexLock lock(mutex_);
  output_ends_ = end;
  wake_all();
}

Result<void> Quorum::block(Holdings& holdings, Waiter& waiter, FunctionRef<std::string()> what) {
  holdings.waiters.push_back(&waiter);
  ++waiting_;
  // A node can become a member after its last acknowledgement, and the deadline may allow no poll.
  const bool polls = options_.membership != nullptr;
  if (polls && !is_satisfied(holdings, waiter)) count(holdings);
  MonotonicTime cancels_at = MonotonicTime::max();
  while (!is_cancelled(waiter.change) && !is_satisfied(holdings, waiter)) {
    const MonotonicTime now = monotonic_now();
    if (tree_limit_ && waiter.change == Change::tree) cancels_at = std::min(cancels_at, now + *tree_limit_);
    if (waiter.change == Change::output) waiter.deadline = std::min(waiter.deadline, output_ends_);
    if (now >= cancels_at) {
      state_ = State::commits_only;
      wake_all();
    }
    if (now >= std::min(waiter.deadline, cancels_at)) break;
    const MonotonicTime until =
        std::min({waiter.deadline, cancels_at, polls ? now + kMembershipPollInterval : cancels_at});
    if (!waiter.woken.wait_until(mutex_, until) && polls) count(holdings);
  }
  --waiting_;
  std::erase(holdings.waiters, &waiter);
  if (is_satisfied(holdings, waiter)) return {};
  has_failed_ = true;
  if (waiter.mode.backup)
    return make_error(is_cancelled(waiter.change) ? Errc::cancelled : Errc::deadline,
                      fmt::format("the backup has not stored {} in time; see `sluice status`", what()));
  if (is_cancelled(waiter.change))
    return make_error(Errc::cancelled, "the node is stopping, and too few members have confirmed " + what());
  return make_error(Errc::deadline,
                    fmt::format("too few members confirmed {} in time; check the replicas", what()));
}

void Quorum::advance_to(State state) {
  MutexLock lock(mutex_);
  state_ = std::max(state_.load(), state);
  wake_all();
}

void Quorum::limit_tree_changes(Duration limit) {
  MutexLock lock(mutex_);
  tree_limit_ = limit;
  wake_all();
}

void Quorum::wake_all() {
  for (auto& [name, holdings] : databases_)
    for (Waiter* const waiter : holdings.waiters) waiter->woken.notify_one();
  for (Waiter* const waiter : manifest_.waiters) waiter->woken.notify_one();
}

}  // namespace sluice::replication
