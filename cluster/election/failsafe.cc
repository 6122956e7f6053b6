#include "cluster/election/failsafe.h"

#include "base/log.h"
#include "cluster/election/members.h"

namespace sluice::cluster {

Result<Duration> Vouch::grant(const PrimaryInfo& primary, Duration term, Epoch promised) {
  MutexLock lock(mutex_);
  lowest_ = std::max(lowest_, promised);
  if (primary.epoch < lowest_)
    return make_error(Errc::stale_epoch, fmt::format("this node has promised epoch {}", lowest_));
  term = std::min(term, term_);
  if (term <= Duration::zero()) return Duration::zero();
  lowest_ = primary.epoch;
  primary_ = primary;
  ends_ = std::max(ends_, clock_.now() + term);
  return term;
}

std::optional<Vouch::Current> Vouch::current() const {
  MutexLock lock(mutex_);
  if (!primary_ || primary_->epoch < lowest_ || clock_.now() >= ends_) return std::nullopt;
  return Current{*primary_, ends_};
}

void Vouch::cancel(Epoch epoch) {
  MutexLock lock(mutex_);
  if (!primary_ || primary_->epoch != epoch) return;
  primary_.reset();
  ends_ = kLongAgo;
}

MonotonicTime Vouch::stop(Epoch epoch) {
  MutexLock lock(mutex_);
  lowest_ = std::max(lowest_, epoch);
  return ends_;
}

Failsafe::Failsafe(Tasks& tasks, NodeRole& role, LeaseKeeper& keeper, const ElectionOptions& options)
    : tasks_(tasks), role_(role), keeper_(keeper), options_(options), wakeup_(tasks.make_wakeup()) {
  thread_ = tasks.start("failsafe", [this] { run(); });
}

Failsafe::~Failsafe() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  wakeup_->notify();
  thread_.reset();
}

void Failsafe::set_voters(Voters voters) {
  {
    MutexLock lock(mutex_);
    voters_ = std::move(voters);
  }
  wakeup_->notify();
}

bool Failsafe::is_confirmed_at(MonotonicTime time) {
  {
    MutexLock lock(mutex_);
    if (confirmed_at_ >= time) return true;
    wants_confirmation_ = true;
  }
  wakeup_->notify();
  return false;
}

void Failsafe::run() {
  constexpr Duration kShortestInterval =
      std::chrono::milliseconds(20);  // any client can cause a confirmation
  const Duration term = options_.vouch_term;
  bool is_failing = false;
  for (MonotonicTime asked_at = kLongAgo;;) {
    Voters voters;
    bool wants_confirmation = false;
    {
      MutexLock lock(mutex_);
      if (stopping_) return;
      voters = voters_;
      wants_confirmation = wants_confirmation_;
    }
    const MonotonicTime now = tasks_.clock().now();
    const std::optional<LeaseKeeper::Stored> lease = keeper_.stored();
    const bool leads = lease && lease->epoch == voters.epoch;
    const std::size_t members = voters.lists.empty() ? 0 : voters.lists.front().size();
    const bool is_late = leads && lease->expires - term / 2 < now && role_.rules().allows_failsafe(members);
    if (!is_late) is_failing = false;
    const MonotonicTime due = asked_at + (wants_confirmation ? kShortestInterval : term / 20);
    if (!leads || (!is_late && !wants_confirmation)) {
      wakeup_->wait_until(now + term / 20);
    } else if (now < due) {
      wakeup_->wait_until(due);
    } else {
      asked_at = now;
      const Result<void> vouched = ask_members(voters, is_late ? term : Duration::zero());
      const bool was_failing = std::exchange(is_failing, is_late && vouched.has_error());
      if (is_failing && !was_failing)
        LOG_WARN("the renewal of the lease is late, and {}", vouched.error().message);
    }
  }
}

// The lease is extended as soon as enough members have answered, because the others may take until the
// deadline.
Result<void> Failsafe::ask_members(const Voters& voters, Duration term) {
  const MonotonicTime began = tasks_.clock().now();
  PrimaryInfo self = options_.self;
  self.epoch = voters.epoch;
  {
    MutexLock lock(mutex_);
    wants_confirmation_ = false;
  }
  std::optional<Error> refusal;
  std::string failures;
  std::set<NodeId> vouching;
  Duration shortest = term;
  const auto count = [&](NodeId member, Duration granted) {
    MutexLock lock(mutex_);
    vouching.insert(member);
    shortest = std::min(shortest, granted);
    if (!are_enough(voters, vouching)) return;
    confirmed_at_ = began;
    keeper_.extend(voters.epoch, began + shortest * 4 / 5);  // I6; the rest allows for the clocks' rates
  };
  count(voters.self, term);
  std::vector<Member> others;
  for (const std::vector<Member>& list : voters.lists)
    for (const Member& member : list)
      if (member.id != voters.self && std::ranges::count(others, member.id, &Member::id) == 0)
        others.push_back(member);
  // A frozen member makes this round last until the deadline, and the lease has time for only two rounds.
  // A member that fails sooner, as during its hot restart, is therefore asked again within the round.
  const MonotonicTime deadline = began + options_.vouch_term / 4;
  const Duration retry = options_.vouch_term / 20;
  const auto may_retry = [&](const Error& error) {
    MutexLock lock(mutex_);
    return term > Duration::zero() && error.code != Errc::stale_epoch && !refusal && !stopping_ &&
           !are_enough(voters, vouching) && tasks_.clock().now() + retry < deadline;
  };
  ask_all(tasks_, others, [&](const Member& member) {
    Result<Duration> granted = role_.ask_vouch(member, self, term, deadline);
    while (granted.has_error() && may_retry(granted.error())) {
      tasks_.make_wakeup()->wait_until(tasks_.clock().now() + retry);
      granted = role_.ask_vouch(member, self, term, deadline);
    }
    if (granted.has_value()) count(member.id, *granted);
    MutexLock lock(mutex_);
    if (granted.has_error()) failures += "; " + granted.error().message;
    if (granted.has_error() && granted.error().code == Errc::stale_epoch) refusal = granted.error();
  });
  if (are_enough(voters, vouching)) return {};  // one member deposes no primary that has a quorum
  if (refusal) {
    LOG_WARN("a later epoch has begun: {}", refusal->message);
    keeper_.give_up(voters.epoch);
  }
  return make_error(Errc::unavailable, "too few members have vouched for this node" + failures);
}

bool Failsafe::are_enough(const Voters& voters, const std::set<NodeId>& vouching) const {
  return !voters.lists.empty() && std::ranges::all_of(voters.lists, [&](const std::vector<Member>& list) {
    const auto is_missing = [&](const Member& member) { return !vouching.contains(member.id); };
    const auto missing = static_cast<std::size_t>(std::ranges::count_if(list, is_missing));
    return voters.is_synchronous ? missing < role_.rules().answers_needed(list.size()) : missing == 0;
  });
}

}  // namespace sluice::cluster
