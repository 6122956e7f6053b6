#include "server/forwarding/lock_delegations.h"

#include "base/check.h"
#include "base/log.h"

namespace sluice::server {
namespace {

constexpr auto kReclaimRetry = std::chrono::milliseconds(200);

}  // namespace

LockDelegations::LockDelegations(replication::TokenHolder& tokens)
    : tokens_(tokens), timer_("lock-reclaim", 1, [this](const std::string& name) { retry_reclaim(name); }) {}

Result<void> LockDelegations::delegate(std::shared_ptr<storage::ReplicaDatabase> database,
                                       std::uint64_t owner, Epoch epoch) {
  const std::string name = database->name();
  const auto forwarding = std::dynamic_pointer_cast<storage::ForwardingDatabase>(std::move(database));
  CHECK(forwarding != nullptr);
  {
    MutexLock lock(mutex_);
    while (is_retrying(name)) retried_.wait(mutex_);
    delegations_.insert_or_assign(name, Delegation{forwarding, owner});
  }
  Result<void> delegated = forwarding->delegate_write_lock(epoch);
  if (delegated.has_error()) reclaim(name, owner, 0);
  return delegated;
}

void LockDelegations::reclaim(const std::string& name, std::uint64_t owner, int wait_ms) {
  const auto find = [&]() REQUIRES(mutex_) {
    const auto it = delegations_.find(name);
    const bool delegated =
        it != delegations_.end() && it->second.owner == owner && it->second.state < State::reclaiming;
    return delegated ? it : delegations_.end();
  };
  DatabasePtr database;
  {
    MutexLock lock(mutex_);
    if (const auto it = find(); it != delegations_.end()) database = it->second.database;
  }
  if (database == nullptr) return;
  const Result<void> reclaimed = database->reclaim_write_lock(wait_ms);
  {
    MutexLock lock(mutex_);
    const auto it = find();
    if (it == delegations_.end()) return;
    if (reclaimed.has_value()) {
      delegations_.erase(it);
    } else {
      LOG_WARN("{}: replication waits for a client's transaction: {}", name, reclaimed.error().message);
      it->second.state = State::reclaiming;
      timer_.reschedule(name, deadline_in(kReclaimRetry));
    }
  }
  tokens_.end_transaction(name);
}

bool LockDelegations::is_retrying(const std::string& name) const {
  const auto it = delegations_.find(name);
  return it != delegations_.end() && it->second.state == State::retrying;
}

// Calls the database without the mutex, because its apply thread may be waiting for a FUSE worker.
void LockDelegations::retry_reclaim(const std::string& name) {
  DatabasePtr database;
  {
    MutexLock lock(mutex_);
    const auto it = delegations_.find(name);
    if (it == delegations_.end() || it->second.state != State::reclaiming) return;
    it->second.state = State::retrying;
    database = it->second.database;
  }
  const bool reclaimed = database->reclaim_write_lock(0).has_value();
  MutexLock lock(mutex_);
  CHECK(is_retrying(name));  // delegate() waits for the end of that state
  if (reclaimed) {
    delegations_.erase(name);
  } else {
    delegations_.at(name).state = State::reclaiming;
    timer_.reschedule(name, deadline_in(kReclaimRetry));
  }
  retried_.notify_all();
}

void LockDelegations::refuse_all() {
  MutexLock lock(mutex_);
  for (auto& [name, delegation] : delegations_)
    delegation.state = std::max(delegation.state, State::refusing);
}

void LockDelegations::stop() {
  timer_.join();
  MutexLock lock(mutex_);
  delegations_.clear();
}

LockDelegations::DatabasePtr LockDelegations::find_open(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = delegations_.find(name);
  const bool open = it != delegations_.end() && it->second.state == State::open;
  return open ? it->second.database : nullptr;
}

bool LockDelegations::may_write(std::string_view name) const {
  return find_open(name) != nullptr;
}

bool LockDelegations::ends_commit(std::string_view name, std::uint64_t offset, ByteView data) const {
  const DatabasePtr database = find_open(name);
  if (database == nullptr) return false;
  const Result<bool> ends = database->ends_commit(offset, data);
  return ends.has_error() || *ends;
}

Result<void> LockDelegations::commit(const std::string& name, std::uint64_t offset, ByteView data) {
  const DatabasePtr database = find_open(name);
  if (database == nullptr) return make_error(Errc::read_only, "this node no longer has the write token");
  Result<void> committed = forward(name, *database, offset, data);
  if (committed.has_value()) return {};
  database->refuse_commits();
  tokens_.abandon(name);  // this node may be behind the primary now
  MutexLock lock(mutex_);
  if (const auto it = delegations_.find(name); it != delegations_.end())
    it->second.state = std::max(it->second.state, State::refusing);
  return committed;
}

Result<void> LockDelegations::forward(const std::string& name, storage::ForwardingDatabase& database,
                                      std::uint64_t offset, ByteView data) {
  using storage::LocalCommitState;
  TRY_ASSIGN(const auto image, database.make_commit(offset, data));
  if (image == nullptr) return {};
  TRY(tokens_.commit(name, *image, std::nullopt));
  TRY(tokens_.await(name, image->size(), [&] { return database.local_commit() != LocalCommitState::sent; }));
  if (database.local_commit() == LocalCommitState::logged) return {};
  return make_error(Errc::position, "the primary has committed it, but this node could not log it");
}

}  // namespace sluice::server
