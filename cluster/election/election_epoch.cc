// Taking over, leading, handing over (decision 0009).
#include <algorithm>

#include "base/log.h"
#include "cluster/election/election_machine.h"
#include "cluster/election/members.h"

namespace sluice::cluster {
namespace {

constexpr Duration kRecord = std::chrono::seconds(1);  // between looks at who is in sync
constexpr Duration kSlice = std::chrono::seconds(3);   // of fetching, so that others are answered meanwhile

}  // namespace

// The lease is free.
void Election::Machine::stand() {
  set_state(ElectionState::candidate);
  auto lease = leaser_.acquire(options_.self, std::max(role_.newest_epoch(), record_.epoch),
                               in(options_.store_timeout));
  if (lease.has_error()) return fail(with_context("the lease", lease.error()), ElectionState::waiting);
  epoch_ = (*lease)->epoch();
  deposed_ = false;
  keeper_.hold(std::shared_ptr<Lease>(std::move(*lease)));
  LOG_INFO("got the lease, epoch {}", epoch_);

  const Result<void> begun = take_over();
  if (begun.has_value()) {
    leading_ = true;
    failures_ = 0;
    record_due_ = now();
    forced_until_ = {};
    cut_off_at_.reset();
    note_in_sync();
    {
      MutexLock lock(mutex_);
      ++status_.elections_won;
    }
    return set_state(ElectionState::leading);
  }
  // Others may know more: they get the lease, and this node lets them go first.
  end_epoch(ElectionState::waiting);
  fail(begun.error(), begun.error().code == Errc::invalid_argument ? ElectionState::foreign
                      : begun.error().code == Errc::position       ? ElectionState::stale
                                                                   : ElectionState::waiting);
}

Result<void> Election::Machine::still_ours() {
  if (stopping()) return make_error(Errc::cancelled, "the node is stopping");
  if (deposed_) return make_error(Errc::stale_epoch, "another node has begun a later epoch");
  if (!keeper_.valid()) return make_error(Errc::stale_epoch, "the lease ended before the epoch began");
  return {};
}

Result<void> Election::Machine::take_over() {
  if (static_) return role_.lead(epoch_);
  TRY(claim_record());
  following_.reset();
  TRY(role_.follow(std::nullopt));
  std::vector<Answer> answers;
  TRY_ASSIGN(Promise own, role_.promise(epoch_));
  answers.push_back({{options_.node_id, options_.self.hostname, options_.self.url, false}, std::move(own)});
  std::vector<Member> silent;
  for (Answer& answer : ask_members(silent)) answers.push_back(std::move(answer));
  TRY(still_ours());

  const CatchUpPlan plan = plan_catch_up(record_, options_.rules, answers, silent);
  if (!plan.enough) {
    if (!forced())
      return make_error(Errc::position, plan.waits_for + "; `sluice promote --force` goes on without");
    LOG_WARN("by force, although {}", plan.waits_for);
  }
  if (!plan.lacking.empty()) set_state(ElectionState::catching_up);
  for (const Lacking& lacking : plan.lacking) TRY(fetch(lacking));
  TRY(begin_record(answers, plan.complete));
  TRY(still_ours());
  return role_.lead(epoch_);
}

std::vector<Member> Election::Machine::members_to_ask() const {
  std::vector<Member> members;
  const auto add = [&](const Member& member) {
    if (member.url.empty() || member.id == options_.node_id || member.url == options_.self.url) return;
    const bool there =
        std::any_of(members.begin(), members.end(), [&](const Member& m) { return m.url == member.url; });
    if (!there) members.push_back(member);
  };
  for (const Member& member : record_.members) add(member);
  // The record is enough, unless somebody has moved; the resolver may take longer than the lease has.
  if (record_.members.empty() || failures_ > 0)
    for (const std::string& url : resolve_members(options_.members)) add({NodeId(0), "", url, false});
  return members;
}

// All at once; this thread goes on answering others meanwhile, who may be asking the same.
std::vector<Answer> Election::Machine::ask_members(std::vector<Member>& silent) {
  const std::vector<Member> members = members_to_ask();
  const MonotonicTime deadline = in(options_.ask_timeout);
  Mutex mutex;
  std::size_t left = members.size();
  std::vector<std::optional<Promise>> promises(members.size());
  std::vector<std::unique_ptr<Tasks::Task>> tasks;
  for (std::size_t i = 0; i < members.size(); ++i) {
    tasks.push_back(tasks_.start("ask-promise", [&, i, epoch = epoch_] {
      Result<Promise> promise = role_.ask_promise(members[i], epoch, deadline);
      if (promise.has_error()) LOG_INFO("no promise from {}: {}", members[i].url, promise.error().message);
      {
        MutexLock lock(mutex);
        if (promise.has_value()) promises[i] = std::move(*promise);
        --left;
      }
      wakeup_->notify();
    }));
  }
  for (;;) {
    {
      MutexLock lock(mutex);
      if (left == 0 || now() >= deadline) break;
    }
    if (stopping()) break;
    wait_until(deadline);
  }
  tasks.clear();  // they keep the deadline

  std::vector<Answer> answers;
  std::set<NodeId> seen{options_.node_id};
  for (std::size_t i = 0; i < members.size(); ++i) {
    if (!promises[i]) {
      silent.push_back(members[i]);
    } else if (seen.insert(promises[i]->id).second) {  // one node may have several addresses
      const Member* known = record_.find(promises[i]->id);
      answers.push_back(
          {{promises[i]->id, known != nullptr ? known->hostname : members[i].hostname, members[i].url, false},
           std::move(*promises[i])});
    }
  }
  return answers;
}

Result<void> Election::Machine::fetch(const Lacking& lacking) {
  const MonotonicTime deadline = in(options_.catch_up_timeout);
  LOG_INFO("fetching {} databases from {}", lacking.databases.size(), lacking.member.url);
  for (;;) {
    TRY(still_ours());
    const Result<void> pulled = role_.pull(lacking.member, lacking.databases, std::min(in(kSlice), deadline));
    if (pulled.has_value()) return {};
    const bool again = pulled.error().code == Errc::deadline && now() < deadline;
    if (!again)
      return with_context("fetching what this node lacks from " + lacking.member.url, pulled.error());
    run_jobs();
  }
}

void Election::Machine::resume(std::shared_ptr<Lease> lease, bool leads) {
  leading_ = resumed_ = leads;
  if (lease != nullptr) {
    epoch_ = lease->epoch();
    keeper_.hold(std::move(lease));
  }
  if (leads) set_state(ElectionState::leading);
}

/// Who the members are, and that nobody has begun a later epoch.
void Election::Machine::take_up_record() {
  const Result<void> read = read_record();
  if (read.has_error()) {
    LOG_WARN("the cluster's record: {}", read.error().message);
    return wait_until(in(options_.retry / 4));
  }
  resumed_ = false;
  deposed_ = deposed_ || record_.epoch != epoch_;
  record_due_ = now();
  cut_off_at_ = in(options_.cut_off_timeout);  // they had adopted this epoch
  note_in_sync();
  for (const Member& member : record_.members)
    connected_[member.id] = now();  // to the process before, perhaps until a moment ago
  if (!deposed_) set_state(ElectionState::leading);
}

void Election::Machine::lead_on() {
  if (deposed_ || !keeper_.valid()) {
    if (epoch_ == Epoch(0))
      LOG_WARN("the epoch of the process before this one is over");
    else
      LOG_WARN("the epoch {} is over: {}", epoch_,
               deposed_ ? "a later one has begun" : "the lease was not renewed in time");
    {
      MutexLock lock(mutex_);
      if (!deposed_) ++status_.leases_lost;
    }
    return end_epoch(ElectionState::waiting);
  }
  if (resumed_) return take_up_record();
  if (!static_ && now() >= record_due_) {
    if (cut_off()) {
      end_epoch(ElectionState::waiting);
      return fail(
          make_error(Errc::unavailable, "too few members are connected for a commit; others may reach them"),
          ElectionState::waiting);
    }
    update_record();
    record_due_ = in(kRecord);
  }
  if (leading_ && !deposed_) wait_until(static_ ? in(std::chrono::minutes(1)) : record_due_);
}

/// With a quorum: enough members had adopted this epoch, and for some time now there are too few. (Before,
/// they may be fetching much.)
bool Election::Machine::cut_off() {
  const unsigned copies = copies_needed(static_cast<unsigned>(record_.members.size()), options_.rules);
  if (copies <= 1) return false;
  const bool enough = role_.adopted_members().size() + 1 >= copies;
  if (enough) cut_off_at_ = in(options_.cut_off_timeout);
  return cut_off_at_ && now() >= *cut_off_at_;
}

// Also for one that never began. Writers first, then the lease, so that others lose no time; then the role.
void Election::Machine::end_epoch(ElectionState state) {
  set_state(ElectionState::stepping_down);
  if (leading_)
    role_.stop_writes(
        std::max(std::min(keeper_.ends(), in(options_.handoff_timeout)), in(options_.stop_time / 2)));
  if (const auto lease = keeper_.let_go()) {
    const Result<void> released = lease->release(in(options_.store_timeout));
    if (released.has_error()) LOG_INFO("the lease runs out by itself: {}", released.error().message);
  }
  const bool led = leading_;
  leading_ = resumed_ = false;
  epoch_ = Epoch(0);
  following_.reset();
  stand_at_.reset();
  if (led || state != ElectionState::stopped) {
    const Result<void> followed = role_.follow(std::nullopt);
    if (followed.has_error()) LOG_ERROR("the node could not step down: {}", followed.error().message);
  }
  set_state(state);
}

Result<Promise> Election::Machine::promise(Epoch epoch) {
  const bool ours = epoch_ != Epoch(0);
  // The same number: this node may have asked itself by another address, while it stands. Later it is
  // somebody's to whom a lease store without memory gave it again.
  if (ours && (epoch < epoch_ || (leading_ && epoch == epoch_)))
    return make_error(Errc::stale_epoch, "this node has the lease of an epoch that is not older");
  if (ours && epoch > epoch_) deposed_ = true;
  auto promise = role_.promise(epoch);
  wakeup_->notify();
  return promise;
}

std::optional<Member> Election::Machine::successor(const std::string& node, std::string& why_not) {
  why_not = node.empty() ? "no other member is up to date" : "there is no connected member " + node;
  for (const Member& member : role_.adopted_members()) {
    if (member.id == options_.node_id) continue;
    if (!node.empty() && !is_called(member, node)) continue;
    if (member.in_sync && record_.find(member.id) != nullptr) return member;
    if (!node.empty()) why_not = node + " is not up to date yet";
  }
  return std::nullopt;
}

Result<void> Election::Machine::hand_over(const std::string& node) {
  if (!leading_ || deposed_ || !keeper_.valid())
    return make_error(Errc::read_only, "this node is not the primary");
  if (static_) return make_error(Errc::unsupported, "a static lease stays where the configuration puts it");
  std::string why_not;
  const auto next = successor(node, why_not);
  if (!next) return make_error(node.empty() ? Errc::not_found : Errc::busy, why_not);
  Record record = record_;
  record.preferred = next->id;
  TRY(write_record(record));  // the others let it go first

  LOG_INFO("handing over to {}", next->hostname.empty() ? next->url : next->hostname);
  const MonotonicTime deadline = std::min(keeper_.ends(), in(options_.handoff_timeout));
  role_.stop_writes(deadline);
  const Result<void> caught_up = role_.await_caught_up(*next, deadline);
  if (caught_up.has_error()) LOG_WARN("{} fetches the rest itself: {}", next->url, caught_up.error().message);
  end_epoch(stopping() ? ElectionState::stopped : ElectionState::waiting);
  MutexLock lock(mutex_);
  ++status_.handoffs;
  return {};
}

}  // namespace sluice::cluster
