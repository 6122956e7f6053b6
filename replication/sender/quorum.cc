#include "replication/sender/quorum.h"

#include <fmt/format.h>

#include <algorithm>

namespace sluice::replication {

namespace {

constexpr auto kMembershipPollInterval =
    std::chrono::milliseconds(50);  // polled: membership has no change event

}  // namespace

bool Quorum::Holdings::satisfies(const Waiter& waiter) const {
  if (waiter.copies <= 1 || waiter.position == 0) return true;
  const std::size_t others = waiter.copies - 1;
  return held.size() >= others && held[others - 1] >= waiter.position;
}

// Asynchronous databases are recorded too, because a rename can give them a name that needs a quorum.
void Quorum::record(NodeId member, const std::string& database, Txid txid) {
  MutexLock lock(mutex_);
  Holdings& holdings = databases_[database];
  holdings.members[member] = txid.value();
  count(holdings);
}

void Quorum::record_manifest(NodeId member, storage::Manifest::Cursor end) {
  MutexLock lock(mutex_);
  manifest_.members[member] = end;
  count(manifest_);
}

void Quorum::note_progress(NodeId member, const std::string& database) {
  MutexLock lock(mutex_);
  Holdings& holdings = databases_[database];
  for (Waiter* const waiter : holdings.waiters) {
    // New commits keep a member busy that has the position already.
    if (waiter->change == Change::tree && holdings.members[member] < waiter->position)
      waiter->deadline = deadline_in(options_.timeout);
  }
}

void Quorum::count(Holdings& holdings) {
  std::vector<Position> sorted;
  sorted.reserve(holdings.members.size());
  for (const auto& [node, held] : holdings.members)
    if (options_.membership == nullptr || options_.membership->is_member(node)) sorted.push_back(held);
  std::ranges::sort(sorted, std::greater<>());
  holdings.held.resize(std::max(holdings.held.size(), sorted.size()));
  for (std::size_t i = 0; i < sorted.size(); ++i) holdings.held[i] = std::max(holdings.held[i], sorted[i]);
  for (Waiter* const waiter : holdings.waiters)
    if (holdings.satisfies(*waiter)) waiter->woken.notify_one();
}

void Quorum::forget(NodeId member) {
  MutexLock lock(mutex_);
  for (auto& [name, holdings] : databases_) holdings.members.erase(member);
  manifest_.members.erase(member);
}

Result<void> Quorum::wait(const std::string& database, Txid txid, MonotonicTime deadline) {
  Waiter waiter{Change::commit, txid.value(), options_.needed(database), deadline};
  if (waiter.copies <= 1) return {};
  MutexLock lock(mutex_);
  return block(databases_[database], waiter, [&] { return fmt::format("commit {} of {}", txid, database); });
}

Result<void> Quorum::wait_for_database(const std::string& database, Txid txid, unsigned copies) {
  Waiter waiter{Change::tree, txid.value(), copies, deadline_in(options_.timeout)};
  MutexLock lock(mutex_);
  return block(databases_[database], waiter, [&] { return fmt::format("commit {} of {}", txid, database); });
}

Result<void> Quorum::wait_for_manifest(storage::Manifest::Cursor end, unsigned copies) {
  Waiter waiter{Change::tree, end, copies, deadline_in(options_.timeout)};
  MutexLock lock(mutex_);
  return block(manifest_, waiter, [] { return std::string("the change of the manifest"); });
}

Result<void> Quorum::block(Holdings& holdings, Waiter& waiter, FunctionRef<std::string()> what) {
  holdings.waiters.push_back(&waiter);
  ++waiting_;
  // A node can become a member after its last acknowledgement, and the deadline may allow no poll.
  const bool polls = options_.membership != nullptr;
  if (polls && !holdings.satisfies(waiter)) count(holdings);
  while (!is_cancelled(waiter.change) && !holdings.satisfies(waiter)) {
    const MonotonicTime now = monotonic_now();
    if (now >= waiter.deadline) break;
    const MonotonicTime until =
        polls ? std::min(waiter.deadline, now + kMembershipPollInterval) : waiter.deadline;
    if (!waiter.woken.wait_until(mutex_, until) && polls) count(holdings);
  }
  --waiting_;
  std::erase(holdings.waiters, &waiter);
  if (holdings.satisfies(waiter)) return {};
  if (is_cancelled(waiter.change))
    return make_error(Errc::cancelled, "the node is stopping, and too few members have confirmed " + what());
  return make_error(
      Errc::deadline,
      fmt::format("fewer than {} members confirmed {} in time; check the replicas", waiter.copies, what()));
}

void Quorum::advance_to(State state) {
  MutexLock lock(mutex_);
  state_ = std::max(state_.load(), state);
  for (auto& [name, holdings] : databases_)
    for (Waiter* const waiter : holdings.waiters) waiter->woken.notify_one();
  for (Waiter* const waiter : manifest_.waiters) waiter->woken.notify_one();
}

}  // namespace sluice::replication
