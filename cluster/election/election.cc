#include "cluster/election/election.h"

#include <algorithm>

#include "base/log.h"
#include "cluster/election/election_machine.h"

namespace sluice::cluster {
namespace {

constexpr std::size_t kMaxJobs = 64;
constexpr Duration kLook = std::chrono::seconds(5);    // without news
constexpr Duration kWatch = std::chrono::seconds(30);  // for one call to the store
constexpr Duration kForce = std::chrono::minutes(1);   // nobody wants it to happen days later

}  // namespace

std::string_view to_string(ElectionState state) {
  switch (state) {
    case ElectionState::starting:
      return "starting";
    case ElectionState::following:
      return "following";
    case ElectionState::waiting:
      return "waiting";
    case ElectionState::candidate:
      return "candidate";
    case ElectionState::catching_up:
      return "catching up";
    case ElectionState::leading:
      return "leading";
    case ElectionState::stepping_down:
      return "stepping down";
    case ElectionState::stale:
      return "stale";
    case ElectionState::foreign:
      return "foreign";
    case ElectionState::stopped:
      return "stopped";
  }
  return "unknown";
}

// ---- the interface ----

Election::Election(Tasks& tasks, Leaser& leaser, NodeRole& role, ClusterIdStore id_store,
                   ElectionOptions options)
    : machine_(std::make_unique<Machine>(tasks, leaser, role, std::move(id_store), std::move(options))) {}

Election::~Election() {
  stop();
}

void Election::resume(std::shared_ptr<Lease> lease, bool leads) {
  machine_->resume(std::move(lease), leads);
}

void Election::start() {
  Machine& machine = *machine_;
  machine.store_thread_ = machine.tasks_.start("lease-store", [&machine] { machine.watch_store(); });
  machine.thread_ = machine.tasks_.start("election", [&machine] { machine.run(); });
}

void Election::stop() {
  machine_->stop();
  machine_->thread_.reset();
  machine_->leaser_.cancel();
  machine_->store_thread_.reset();
}

ElectionStatus Election::status() const {
  return machine_->status();
}
Result<Promise> Election::promise(Epoch epoch, MonotonicTime deadline) {
  auto result = std::make_shared<Result<Promise>>(make_error(Errc::internal, "not asked"));
  TRY(machine_->call([this, result, epoch] { *result = machine_->promise(epoch); }, deadline));
  return *result;
}

Result<void> Election::force(MonotonicTime deadline) {
  auto result = std::make_shared<Result<void>>();
  TRY(machine_->call([this, result] { *result = machine_->force(); }, deadline));
  return *result;
}

Result<void> Election::forget(const std::string& node, MonotonicTime deadline) {
  auto result = std::make_shared<Result<void>>();
  TRY(machine_->call([this, result, node] { *result = machine_->forget(node); }, deadline));
  return *result;
}

Result<void> Election::hand_over(const std::string& node, MonotonicTime deadline) {
  auto result = std::make_shared<Result<void>>();
  TRY(machine_->call([this, result, node] { *result = machine_->hand_over(node); }, deadline));
  return *result;
}

// ---- the thread ----

Election::Machine::Machine(Tasks& tasks, Leaser& leaser, NodeRole& role, ClusterIdStore id_store,
                           ElectionOptions options)
    : tasks_(tasks),
      leaser_(leaser),
      role_(role),
      id_store_(std::move(id_store)),
      options_(std::move(options)),
      static_(leaser.type() == "static"),
      random_(options_.node_id.value()),
      wakeup_(tasks.make_wakeup()),
      store_wakeup_(tasks.make_wakeup()),
      keeper_(tasks, {options_.stop_time, [this](MonotonicTime deadline) { role_.stop_writes(deadline); },
                      [this] { wakeup_->notify(); }, options_.note_lease}) {
  status_.candidate = options_.candidate;
  status_.cluster_id = joined_cluster();
}

bool Election::Machine::stopping() const {
  MutexLock lock(mutex_);
  return stopping_;
}

void Election::Machine::stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  wakeup_->notify();
  store_wakeup_->notify();
}

Result<void> Election::Machine::force() {
  {
    MutexLock lock(mutex_);
    if (status_.primary)
      return make_error(Errc::busy,
                        status_.primary->hostname + " is the primary; it can hand over without force");
  }
  forced_until_ = in(kForce);
  not_before_ = {};
  stand_at_.reset();
  failures_ = 0;
  return {};
}

Result<void> Election::Machine::call(std::function<void()> body, MonotonicTime deadline) {
  auto job = std::make_shared<Job>();
  job->body = std::move(body);
  job->changed = tasks_.make_wakeup();
  {
    MutexLock lock(mutex_);
    if (stopping_) return make_error(Errc::cancelled, "the node is stopping");
    if (jobs_.size() >= kMaxJobs) return make_error(Errc::busy, "too many requests wait for the election");
    jobs_.push_back(job);
  }
  wakeup_->notify();
  for (;;) {
    {
      MutexLock lock(mutex_);
      if (job->state == Job::done) return {};
      if (job->state == Job::given_up) return make_error(Errc::cancelled, "the node is stopping");
      if (job->state == Job::waiting && now() >= deadline) {
        job->state = Job::given_up;
        return make_error(Errc::deadline, "the election was busy");
      }
    }
    job->changed->wait_until(std::max(deadline, now() + std::chrono::milliseconds(10)));
  }
}

void Election::Machine::run_jobs() {
  for (;;) {
    std::shared_ptr<Job> job;
    {
      MutexLock lock(mutex_);
      if (jobs_.empty()) return;
      job = std::move(jobs_.front());
      jobs_.pop_front();
      if (job->state != Job::waiting) continue;
      job->state = stopping_ ? Job::given_up : Job::running;
    }
    if (job->state == Job::running) {
      job->body();
      MutexLock lock(mutex_);
      job->state = Job::done;
    }
    job->changed->notify();
  }
}

void Election::Machine::wait_until(MonotonicTime time) {
  run_jobs();
  if (stopping()) return;
  wakeup_->wait_until(time);
  run_jobs();
}

void Election::Machine::run() {
  if (!leading_ && epoch_ != Epoch(0))
    end_epoch(ElectionState::waiting);  // the process before this one only stood
  while (!stopping()) {
    if (leading_) {
      lead_on();
    } else {
      without_lease();
    }
  }
  if (leading_) {
    const Result<void> handed = static_ ? Result<void>() : hand_over("");
    if (handed.has_error()) LOG_WARN("stopping without a handoff: {}", handed.error().message);
    if (leading_) end_epoch(ElectionState::stopped);
  }
  set_state(ElectionState::stopped);
  run_jobs();
}

void Election::Machine::watch_store() {
  std::optional<PrimaryInfo> known;
  bool first = true;
  while (!stopping()) {
    const auto primary =
        first ? leaser_.primary(in(options_.store_timeout)) : leaser_.await_change(known, in(kWatch));
    if (primary.has_error()) {
      if (primary.error().code == Errc::cancelled) return;
      {
        MutexLock lock(mutex_);
        status_.store_error = primary.error().message;
      }
      store_wakeup_->wait_until(in(options_.retry));
      continue;
    }
    const bool news = first || *primary != known;
    known = *primary;
    first = false;
    {
      MutexLock lock(mutex_);
      heard_ = true;
      status_.primary = known;
      status_.store_error.clear();
    }
    if (news) wakeup_->notify();
  }
}

// Another node is the primary, or nobody.
void Election::Machine::without_lease() {
  std::optional<PrimaryInfo> primary;
  bool heard = false;
  {
    MutexLock lock(mutex_);
    primary = status_.primary;
    heard = heard_;
  }
  if (!heard) return wait_until(in(kLook));
  if (static_ && !options_.candidate && !primary) return wait_until(in(kLook));
  const bool own =
      primary && primary->url == options_.self.url && primary->hostname == options_.self.hostname;
  if (primary && !(own && static_)) {
    stand_at_.reset();
    if (own) {  // of this node before it was restarted, or just given back
      if (now() >= not_before_)
        set_state(ElectionState::waiting, "the lease of this node's last process has to end first");
      return wait_until(in(kLook));
    }
    if (following_ != primary && now() >= not_before_) follow(*primary);
    if (following_ == primary && !static_ && joined_cluster().empty()) {
      const Result<void> joined = join_cluster();
      if (joined.has_error()) LOG_INFO("the cluster's id is noted later: {}", joined.error().message);
    }
    return wait_until(following_ == primary ? in(kLook)
                                            : std::max(not_before_, in(std::chrono::milliseconds(10))));
  }
  consider_candidacy();
}

void Election::Machine::follow(const PrimaryInfo& primary) {
  if (!static_) {
    const Result<void> joined = join_cluster();
    if (joined.has_error()) {
      const bool foreign = joined.error().code == Errc::invalid_argument;
      return fail(joined.error(), foreign ? ElectionState::foreign : ElectionState::waiting);
    }
  }
  const Result<void> followed = role_.follow(primary);
  following_.reset();
  if (followed.has_error())
    return fail(with_context("following " + primary.hostname, followed.error()), ElectionState::waiting);
  following_ = primary;
  failures_ = 0;
  set_state(ElectionState::following);
}

void Election::Machine::consider_candidacy() {
  if (!options_.candidate && !forced()) {
    set_state(ElectionState::waiting, "no node is the primary, and this one is not a candidate");
    return wait_until(in(kLook));
  }
  if (!static_ && !stand_at_) {
    const Result<void> read = read_record();
    if (read.has_error()) {
      fail(read.error(), ElectionState::waiting);
      return wait_until(not_before_);
    }
    const bool preferred = record_.preferred == options_.node_id && failures_ == 0;
    stand_at_ = preferred ? now() : std::max(forced() ? now() : in(patience(record_)), not_before_);
    if (!record_.members.empty() && record_.find(options_.node_id) == nullptr && !forced()) {
      set_state(ElectionState::stale,
                "this node does not have the cluster's data, so it waits for one that has");
      stand_at_.reset();
      return wait_until(in(kLook));
    }
  }
  const MonotonicTime stand_at = stand_at_.value_or(not_before_);
  if (now() < stand_at) return wait_until(stand_at);
  stand_at_.reset();
  stand();
}

/// Whoever has more goes first.
Duration Election::Machine::patience(const Record& record) {
  Duration wait = random_up_to(options_.jitter);
  if (record.preferred != NodeId(0)) wait += options_.handoff_timeout;
  const Member* self = record.find(options_.node_id);
  const bool behind =
      record.members.empty() ? role_.newest_epoch() == Epoch(0) : self == nullptr || !self->in_sync;
  if (behind) wait += 4 * options_.jitter;
  return wait;
}

Duration Election::Machine::random_up_to(Duration most) {
  return Duration(std::uniform_int_distribution<Duration::rep>(0, most.count())(random_));
}

void Election::Machine::fail(const Error& error, ElectionState state) {
  LOG_WARN("{}", error.message);
  const Duration wait = options_.retry * (1 << std::min(failures_++, 4U));
  not_before_ = in(wait + random_up_to(wait));
  set_state(state, error.message);
}

void Election::Machine::set_state(ElectionState state, std::string waits_for) {
  MutexLock lock(mutex_);
  if (status_.state != state) LOG_INFO("election: {}", to_string(state));
  status_.state = state;
  status_.waits_for = std::move(waits_for);
  status_.epoch = epoch_ != Epoch(0) ? epoch_ : following_ ? following_->epoch : Epoch(0);
  status_.members = record_.members;
}

ElectionStatus Election::Machine::status() const {
  MutexLock lock(mutex_);
  ElectionStatus status = status_;
  const MonotonicTime ends = keeper_.ends();
  if (status.state == ElectionState::leading && ends != MonotonicTime::max())
    status.lease_left = std::max(ends - tasks_.clock().now(), Duration::zero());
  return status;
}

}  // namespace sluice::cluster
