#include "server/forwarding/write_loans.h"

#include "base/log.h"

namespace sluice::server {
namespace {

constexpr int kReclaimRetryMs = 200;
constexpr int kSettlePollMs = 1;  ///< with the kernel's locks, nothing signals that a client has published

}  // namespace

WriteLoans::WriteLoans(replication::TokenHolder& tokens)
    : tokens_(tokens),
      timer_(kReclaimRetryMs, [this](const std::string& name) { reclaim_or_settle(name); }) {}

Result<void> WriteLoans::lend(std::shared_ptr<storage::ReplicaDatabase> database, std::uint64_t owner,
                              Epoch epoch, FunctionRef<Result<void>()> prepare) {
  const std::string name = database->name();
  const auto forwarding = std::dynamic_pointer_cast<storage::ForwardingDatabase>(std::move(database));
  {
    MutexLock lock(mutex_);
    while (is_retrying(name)) retried_.wait(mutex_);
    loans_.insert_or_assign(name, Loan{forwarding, owner});
  }
  Result<void> lent = prepare();
  if (lent.has_value()) lent = forwarding->lend_write_lock(epoch);
  if (lent.has_error()) {
    reclaim(name, owner, 0);
    return lent;
  }
  MutexLock lock(mutex_);
  const auto it = loans_.find(name);
  if (it != loans_.end() && it->second.state == State::preparing) it->second.state = State::open;
  return {};
}

void WriteLoans::reclaim(const std::string& name, std::uint64_t owner, int wait_ms) {
  const auto find = [&]() REQUIRES(mutex_) {
    const auto it = loans_.find(name);
    const bool lent = it != loans_.end() && it->second.owner == owner && it->second.state < State::reclaiming;
    return lent ? it : loans_.end();
  };
  DatabasePtr database;
  {
    MutexLock lock(mutex_);
    if (const auto it = find(); it != loans_.end()) database = it->second.database;
  }
  if (database == nullptr) return;
  const Result<void> reclaimed = database->reclaim_write_lock(wait_ms);
  {
    MutexLock lock(mutex_);
    const auto it = find();
    if (it == loans_.end()) return;
    if (reclaimed.has_value()) {
      loans_.erase(it);
    } else {
      LOG_WARN("{}: replication waits for a client's transaction: {}", name, reclaimed.error().message);
      it->second.state = State::reclaiming;
      timer_.touch(name);
    }
  }
  tokens_.end_turn(name);
}

bool WriteLoans::is_retrying(const std::string& name) const {
  const auto it = loans_.find(name);
  return it != loans_.end() && it->second.state == State::retrying;
}

// Calls the database without the mutex, because its apply thread may be waiting for a FUSE worker.
void WriteLoans::reclaim_or_settle(const std::string& name) {
  Loan loan;
  {
    MutexLock lock(mutex_);
    const auto it = loans_.find(name);
    if (it == loans_.end()) return;
    loan = it->second;
    if (loan.state == State::reclaiming) it->second.state = State::retrying;
  }
  if (loan.state != State::reclaiming) {
    if (!loan.database->settle()) timer_.again(name, kSettlePollMs);
    return;
  }
  const bool reclaimed = loan.database->reclaim_write_lock(0).has_value();
  MutexLock lock(mutex_);
  if (reclaimed) {
    loans_.erase(name);
  } else {
    loans_.at(name).state = State::reclaiming;
    timer_.touch(name);
  }
  retried_.notify_all();
}

void WriteLoans::refuse_all() {
  MutexLock lock(mutex_);
  for (auto& [name, loan] : loans_) loan.state = std::max(loan.state, State::refusing);
}

void WriteLoans::stop() {
  timer_.stop();
  MutexLock lock(mutex_);
  loans_.clear();
}

bool WriteLoans::exists(std::string_view name) const {
  MutexLock lock(mutex_);
  return loans_.contains(name);
}

WriteLoans::DatabasePtr WriteLoans::find_open(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = loans_.find(name);
  // With the kernel's locks, a client can get the lock just before lend() returns.
  const bool open = it != loans_.end() && it->second.state <= State::open;
  return open ? it->second.database : nullptr;
}

bool WriteLoans::may_write(std::string_view name) const {
  return find_open(name) != nullptr;
}

bool WriteLoans::ends_commit(std::string_view name, std::uint64_t offset, ByteView data) const {
  const DatabasePtr database = find_open(name);
  if (database == nullptr) return false;
  const Result<bool> ends = database->ends_commit(offset, data);
  return ends.has_error() || *ends;
}

Result<void> WriteLoans::commit(const std::string& name, std::uint64_t offset, ByteView data) {
  const DatabasePtr database = find_open(name);
  if (database == nullptr) return make_error(Errc::read_only, "this node no longer has the write token");
  Result<void> committed = forward(name, *database, offset, data);
  if (committed.has_error()) {
    database->refuse_commits();
    tokens_.abandon(name);  // this node may be behind the primary now
  }
  MutexLock lock(mutex_);
  const auto it = loans_.find(name);
  if (it == loans_.end()) return committed;
  if (committed.has_error()) it->second.state = std::max(it->second.state, State::refusing);
  if (it->second.owner == kAllClients) timer_.again(name, kSettlePollMs);
  return committed;
}

Result<void> WriteLoans::forward(const std::string& name, storage::ForwardingDatabase& database,
                                 std::uint64_t offset, ByteView data) {
  using storage::LocalCommitState;
  database.settle();  // a halt's loan spans many commits
  TRY_ASSIGN(const auto image, database.make_commit(offset, data));
  if (image == nullptr) return {};
  TRY(tokens_.commit(name, *image, std::nullopt));
  TRY(tokens_.await(name, image->size(), [&] { return database.local_commit() != LocalCommitState::sent; }));
  if (database.local_commit() == LocalCommitState::logged) return {};
  return make_error(Errc::position, "the primary has committed it, but this node could not log it");
}

}  // namespace sluice::server
