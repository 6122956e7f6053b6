#include "server/forwarding/replica_forwarding.h"

#include <thread>

#include "base/log.h"

namespace sluice::server {

ReplicaForwarding::ReplicaForwarding(const ForwardingParts& parts)
    : parts_(parts),
      tokens_({.position = [this](const std::string& name) { return position(name); },
               .on_unpinned = [this](const std::string& name) { halts_.end_soon(name); },
               .on_committed = parts.on_forwarded_commit}),
      halts_(tokens_, [this](const std::string& name) { return position(name); }) {}

void ReplicaForwarding::serve(storage::Replica& replica, storage::MountAccess& access) {
  access_ = &access;
  replica_ = &replica;
}

void ReplicaForwarding::release_tokens() {
  delegations_.refuse_all();
  halts_.end_all();
  tokens_.release_all();
  names_.cancel_all();
}

void ReplicaForwarding::stop() {
  release_tokens();
  halts_.stop();
  delegations_.stop();
  replica_ = nullptr;
}

ForwardingStatus ReplicaForwarding::status() const {
  ForwardingStatus status{{}, tokens_.wait_latency(), tokens_.commit_latency()};
  for (const std::string& name : tokens_.held()) status.tokens.push_back({name, parts_.hostname, {}});
  return status;
}

ReplicaForwarding::Pools& ReplicaForwarding::pools() {
  MutexLock lock(pools_mutex_);
  if (pools_ == nullptr) pools_ = std::make_unique<Pools>();
  return *pools_;
}

std::shared_ptr<storage::ReplicaDatabase> ReplicaForwarding::find(const std::string& name) const {
  const storage::Replica* const replica = replica_;
  return replica != nullptr ? replica->find_open(name) : nullptr;
}

Pos ReplicaForwarding::position(const std::string& name) const {
  const auto database = find(name);
  const Pos applied = database != nullptr ? database->applied() : Pos{};
  return applied.checksum == kEmptyChecksum ? Pos{} : applied;  // deleted
}

// ---- the connection ----

void ReplicaForwarding::connected(const replication::PeerPtr& peer) {
  tokens_.connected(peer);
  names_.connected(peer);
}

void ReplicaForwarding::received(const replication::PeerPtr& peer, const replication::Message& message,
                                 ByteView payload) {
  tokens_.received(peer, message, payload);
  names_.received(peer, message, payload);
}

void ReplicaForwarding::disconnected(const replication::PeerPtr& peer) {
  tokens_.disconnected(peer);
  names_.disconnected(peer);
}

// ---- locks ----

// True while a client would read an empty database, or a file that replication is still filling.
bool ReplicaForwarding::needs_token_to_read(const std::string& name) const {
  if (position(name) != Pos{}) return false;
  if (new_databases_.is_empty(name)) return true;
  // A copy that needs a snapshot has no position either, and stays readable.
  const auto database = find(name);
  return database != nullptr && database->logged() != Pos{} && new_databases_.is_arriving(name);
}

std::optional<fuse::LockArbiter::Verdict> ReplicaForwarding::try_admit(const fuse::SqliteLock& lock) {
  using Kind = fuse::SqliteLock::Kind;
  if (lock.kind == Kind::shared && !needs_token_to_read(lock.database)) return Verdict::allow;
  if (lock.kind != Kind::reserved) return std::nullopt;
  if (new_databases_.has_committed(lock.database))
    return Verdict::refuse;  // the client has created it, and must wait for the replicated copy
  // A replicated database has a WAL, which the client will find on its next attempt.
  const bool replicated = !new_databases_.is_creating(lock.database) && position(lock.database) != Pos{};
  return replicated ? Verdict::refuse : Verdict::allow;
}

fuse::LockArbiter::Verdict ReplicaForwarding::admit(const fuse::SqliteLock& lock) {
  using Kind = fuse::SqliteLock::Kind;
  if (lock.kind == Kind::shared) {
    const Result<Verdict> verdict = begin_creation_transaction(lock);
    return verdict.has_value() ? *verdict : refuse(lock.database, verdict.error());
  }
  if (lock.kind == Kind::write) {
    const Result<void> begun = begin_writing(lock.database, lock.owner);
    return begun.has_value() ? Verdict::begin_transaction : refuse(lock.database, begun.error());
  }
  // Only the node may backfill. The client holds no read mark now, so this is also the moment to restart the
  // WAL.
  if (const auto database = std::dynamic_pointer_cast<storage::ForwardingDatabase>(find(lock.database)))
    database->checkpoint();
  return Verdict::refuse;
}

Result<fuse::LockArbiter::Verdict> ReplicaForwarding::begin_creation_transaction(
    const fuse::SqliteLock& lock) {
  const std::string& name = lock.database;
  const Result<Epoch> transaction = tokens_.begin_transaction(name);
  if (position(name) != Pos{}) {  // it has arrived meanwhile
    if (transaction.has_value()) tokens_.end_transaction(name);
    return Verdict::allow;
  }
  if (transaction.has_error()) return transaction.error();
  if (lock.read_only) {  // it cannot create the database, and must not keep other nodes from doing so
    tokens_.end_transaction(name);
    return Verdict::allow;
  }
  TRY(new_databases_.begin(name, lock.owner, *access_));
  return Verdict::begin_transaction_until_unlocked;  // until then, the process must see its first commit
}

Result<void> ReplicaForwarding::begin_writing(const std::string& name, std::uint64_t owner) {
  TRY_ASSIGN(const Epoch epoch, tokens_.begin_transaction(name));
  auto database = find(name);
  if (database == nullptr || position(name) == Pos{}) {
    tokens_.end_transaction(name);
    return make_error(Errc::not_found, "there is no database '" + name + "'");
  }
  return delegations_.delegate(std::move(database), owner, epoch);
}

// SQLite reports only "database is locked", so the log has to give any cause other than contention.
fuse::LockArbiter::Verdict ReplicaForwarding::refuse(const std::string& name, const Error& why) {
  MutexLock lock(log_mutex_);
  if (why.code != Errc::busy && refusals_.admits(name + why.message))
    LOG_WARN("{}: a client has to wait: {}", name, why.message);
  return why.code == Errc::unavailable || why.code == Errc::stale_epoch ? Verdict::wait : Verdict::refuse;
}

void ReplicaForwarding::end_transaction(const std::string& database, std::uint64_t owner) {
  constexpr int kReaderWaitMs = 100;  // a client with a read-only -shm can hold WRITE for a moment
  const bool created = new_databases_.has_committed(database);
  if (!new_databases_.end(database, owner)) return delegations_.reclaim(database, owner, kReaderWaitMs);
  // Until replication has filled the file, a rename or removal would change only this node's empty file. The
  // client therefore waits. Polls, because creations are rare.
  const MonotonicTime deadline = deadline_in(std::chrono::seconds(5));
  while (created && replica_ != nullptr && position(database) == Pos{} && monotonic_now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
}

// ---- commits ----

bool ReplicaForwarding::ends_commit(const fuse::Op& op) const {
  if (op.file != fuse::FileKind::wal) return new_databases_.ends_commit(op);
  return op.kind == fuse::OpKind::write && delegations_.ends_commit(op.database, op.offset, op.data);
}

int ReplicaForwarding::before_commit(const fuse::Op& op) {
  const std::string name(op.database);
  const Result<void> committed = op.file == fuse::FileKind::wal
                                     ? delegations_.commit(name, op.offset, op.data)
                                     : new_databases_.commit(name);
  if (committed.has_value()) return 0;
  LOG_WARN("{}: a forwarded commit failed, and may or may not take effect: {}", name,
           committed.error().message);
  return EIO;
}

}  // namespace sluice::server
