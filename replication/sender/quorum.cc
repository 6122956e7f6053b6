#include "replication/sender/quorum.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/check.h"

namespace sluice::replication {

namespace {

constexpr auto kMembershipPollInterval =
    std::chrono::milliseconds(50);  // polled: membership has no change event

}  // namespace

void Quorum::record(NodeId member, const std::string& database, Txid txid) {
  if (options_.needed(database) <= 1) return;
  MutexLock lock(mutex_);
  Holdings& holdings = databases_[database];
  holdings.members[member] = txid;
  count(database, holdings);
}

void Quorum::count(const std::string& database, Holdings& holdings) {
  const unsigned others = options_.needed(database) - 1;
  CHECK(others >= 1);
  std::vector<Txid> sorted;
  sorted.reserve(holdings.members.size());
  for (const auto& [node, held] : holdings.members)
    if (options_.membership == nullptr || options_.membership->is_member(node)) sorted.push_back(held);
  if (sorted.size() < others) return;
  std::nth_element(sorted.begin(), sorted.begin() + (others - 1), sorted.end(), std::greater<>());
  holdings.held = std::max(holdings.held, sorted[others - 1]);
  for (Waiter* const waiter : holdings.waiters)
    if (waiter->txid <= holdings.held) waiter->woken.notify_one();
}

void Quorum::forget(NodeId member) {
  MutexLock lock(mutex_);
  for (auto& [name, holdings] : databases_) holdings.members.erase(member);
}

Result<void> Quorum::wait(const std::string& database, Txid txid, MonotonicTime deadline) {
  const unsigned needed = options_.needed(database);
  if (needed <= 1) return {};
  MutexLock lock(mutex_);
  Holdings& holdings = databases_[database];  // stable reference: entries are never erased
  Waiter waiter{txid, {}};
  holdings.waiters.push_back(&waiter);
  ++waiting_;
  while (!stopped_ && holdings.held < txid) {
    const MonotonicTime now = monotonic_now();
    if (now >= deadline) break;
    const MonotonicTime next_poll =
        options_.membership != nullptr ? std::min(deadline, now + kMembershipPollInterval) : deadline;
    if (!waiter.woken.wait_until(mutex_, next_poll) && options_.membership != nullptr)
      count(database, holdings);
  }
  --waiting_;
  std::erase(holdings.waiters, &waiter);
  if (holdings.held >= txid) return {};
  if (stopped_)
    return make_error(Errc::cancelled,
                      database + ": the node is stopping, and too few members have confirmed the commit");
  return make_error(Errc::deadline,
                    fmt::format("{}: fewer than {} members confirmed commit {} in time; check the replicas",
                                database, needed, txid));
}

void Quorum::stop() {
  MutexLock lock(mutex_);
  stopped_ = true;
  for (auto& [name, holdings] : databases_)
    for (Waiter* const waiter : holdings.waiters) waiter->woken.notify_one();
}

}  // namespace sluice::replication
