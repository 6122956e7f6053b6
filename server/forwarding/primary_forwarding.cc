#include "server/forwarding/primary_forwarding.h"

#include <thread>

#include "base/check.h"
#include "server/forwarding/name_changer.h"
#include "server/process/index_process.h"

namespace sluice::server {
namespace {

/// A peer in this process.
class CallbackPeer final : public replication::ForwardingPeer {
 public:
  CallbackPeer(std::string name, Epoch epoch, std::function<void(const replication::Message&)> deliver)
      : ForwardingPeer(std::move(name), epoch), deliver_(std::move(deliver)) {}
  void send(const replication::Message& message, ByteView /*payload*/) override { deliver_(message); }

 private:
  const std::function<void(const replication::Message&)> deliver_;
};

}  // namespace

PrimaryForwarding::LocalClients::LocalClients(const std::function<Pos(const std::string&)>& position)
    : holder({position, [this](const std::string& name) { halts.end_soon(name); }}),
      halts(holder, position) {}

PrimaryForwarding::PrimaryForwarding(const ForwardingParts& parts, Epoch epoch, storage::QuorumWaiter* quorum,
                                     bool holds_all_commits,
                                     std::function<Result<void>(const std::string&)> capture,
                                     std::function<Result<void>(const std::string&)> check_logged)
    : parts_(parts),
      quorum_(holds_all_commits ? quorum : nullptr),
      capture_(std::move(capture)),
      check_logged_(std::move(check_logged)),
      queue_(parts_.store, queue_options(epoch)),
      recorder_(parts_.store, epoch),
      files_(parts_.store, recorder_, quorum, holds_all_commits) {
  if (local_ == nullptr) return;
  local_->holder.connected(std::make_shared<CallbackPeer>(
      parts_.hostname, epoch,
      [this](const replication::Message& frame) { queue_.received(local_peer_, frame, {}); }));
}

PrimaryForwarding::~PrimaryForwarding() {
  stop();
  if (local_ == nullptr) return;
  local_->delivery.stop();  // every token has ended, so the holder sends nothing more
  local_->halts.stop();
}

std::unique_ptr<PrimaryForwarding::LocalClients> PrimaryForwarding::make_local_clients() const {
  if (parts_.config.replica_writes != ReplicaWrites::forward) return nullptr;
  return std::make_unique<LocalClients>([this](const std::string& name) {
    const auto database = parts_.store.find(name);
    return database != nullptr ? database->pos() : Pos{};
  });
}

replication::TokenQueueOptions PrimaryForwarding::queue_options(Epoch epoch) {
  // The queue and the holder each send with their mutex held, so one direction needs a thread.
  const auto deliver = [this](const replication::Message& frame) {
    local_->delivery.post([this, frame] { local_->holder.received(nullptr, frame, {}); });
  };
  if (local_ != nullptr) local_peer_ = std::make_shared<CallbackPeer>(parts_.hostname, epoch, deliver);
  const auto make_writer = [this](const std::string& name) {
    storage::ForwardedWriterParts parts = writer_parts();
    parts.check_logged = [this](const std::string& database) -> Result<void> {
      if (parts_.has_unfinished_undo()) return make_error(Errc::read_only, "an undo is changing the data");
      return check_logged_(database);
    };
    return storage::make_forwarded_writer(parts, name);
  };
  replication::TokenQueueOptions options{make_writer, local_peer_};
  options.is_replicating = [this](const std::string& name) {
    const auto database = quorum_ != nullptr ? parts_.store.find(name) : nullptr;
    return database != nullptr &&
           monotonic_now() < quorum_->progress_deadline(name, database->log().sendable());
  };
  options.loss_timeout = parts_.config.lease.loss_timeout();
  options.issue_watermark = parts_.issue_watermark;
  return options;
}

storage::ForwardedWriterParts PrimaryForwarding::writer_parts() const {
  CHECK(access_ != nullptr);  // start() has run
  return {parts_.store, *access_, wal_index_process_.get(), capture_, check_logged_, quorum_};
}

// ---- starting and stopping ----

void PrimaryForwarding::start(storage::MountAccess& access) {
  if (state_ != State::paused) return;
  access_ = &access;
  if (!access.passthrough()) {
    wal_index_process_ = std::make_unique<storage::WalIndexProcess>(
        [descriptors = parts_.descriptors] { return start_index_process(descriptors); });
  }
  State expected = State::paused;
  if (state_.compare_exchange_strong(expected, State::serving)) queue_.start();
}

bool PrimaryForwarding::drain(FunctionRef<MonotonicTime()> deadline) {
  if (state_ == State::paused) state_ = State::leaving;  // without start(), it cannot take changes
  if (state_ == State::serving) state_ = State::draining;
  return queue_.drain(deadline);
}

bool PrimaryForwarding::finish_writes(MonotonicTime deadline) {
  drain([deadline] { return deadline; });
  end_name_changes([deadline] { return deadline; });
  return monotonic_now() < deadline;
}

void PrimaryForwarding::end_name_changes(FunctionRef<MonotonicTime()> deadline) {
  if (state_ != State::ended) state_ = State::leaving;
  for (; queued_name_changes_ != 0; std::this_thread::sleep_for(std::chrono::milliseconds(1)))
    if (monotonic_now() >= deadline()) return;
  MutexLock lock(peers_mutex_);
  for (const replication::PeerPtr& peer : peers_)
    peer->send(replication::NameReply{replication::NameReply::kAllUnanswered, ENOTCONN});
  // The reset of a connection can overtake its last frames.
  const MonotonicTime confirmed_by = std::min(deadline(), deadline_in(std::chrono::milliseconds(250)));
  while (!peers_.empty() && peers_changed_.wait_until(peers_mutex_, confirmed_by)) {
  }
}

void PrimaryForwarding::forget_peer(const replication::PeerPtr& peer) {
  MutexLock lock(peers_mutex_);
  peers_.erase(peer);
  peers_changed_.notify_all();
}

void PrimaryForwarding::refuse_all() {
  queue_.refuse_all();
  state_ = State::ended;
}

void PrimaryForwarding::stop() {
  refuse_all();
  name_changes_.stop();
  file_writes_.stop();
  queue_.stop();
}

ForwardingStatus PrimaryForwarding::status() const {
  return {queue_.status(), local_ != nullptr ? local_->holder.wait_latency() : LatencyCounts{}};
}

// ---- replicas ----

void PrimaryForwarding::received(const replication::PeerPtr& peer, const replication::Message& message,
                                 ByteView payload) {
  const auto* const request = std::get_if<replication::NameRequest>(&message);
  if (request != nullptr && request->serial == replication::NameReply::kAllUnanswered)
    return forget_peer(peer);
  queue_.received(peer, message, payload);
  if (request != nullptr) change_name_later(peer, *request, payload);
}

void PrimaryForwarding::connected(const replication::PeerPtr& peer) {
  MutexLock lock(peers_mutex_);
  peers_.insert(peer);
  if (state_ >= State::leaving)
    peer->send(replication::NameReply{replication::NameReply::kAllUnanswered, ENOTCONN});
}

void PrimaryForwarding::disconnected(const replication::PeerPtr& peer) {
  forget_peer(peer);
  queue_.disconnected(peer);
  file_writes_.post([this, peer] { files_.disconnected(peer.get()); });
}

void PrimaryForwarding::change_name_later(const replication::PeerPtr& peer,
                                          const replication::NameRequest& request, ByteView payload) {
  using Operation = replication::NameRequest::Operation;
  constexpr unsigned kMaxQueued = 1024;
  if (queued_name_changes_ >= kMaxQueued) return peer->send(replication::NameReply{request.serial, EBUSY});
  ++queued_name_changes_;
  const replication::NameReply not_primary{request.serial, ENOTCONN};
  const bool is_content = request.operation == Operation::write || request.operation == Operation::refresh ||
                          request.operation == Operation::find;
  const auto answer = [=, this, piece = Bytes(payload.begin(), payload.end())] {
    // Replicas can connect before start(). A demotion ends this wait too.
    while (state_ == State::paused) std::this_thread::sleep_for(std::chrono::milliseconds(1));
    replication::NameReply reply = not_primary;
    if (takes_changes() && parts_.has_unfinished_undo()) {
      reply.error = EROFS;
    } else if (takes_changes() && is_content) {
      reply.error = static_cast<int>(files_.run(peer.get(), request, piece, *access_));
      reply.manifest = parts_.store.manifest().version().sequence;
    } else if (takes_changes()) {
      reply = change_name(writer_parts(), recorder_, request);
    }
    CHECK(reply.serial == request.serial);
    const bool is_visible = !is_content || request.piece.is_last;
    if (reply.error == 0 && is_visible && parts_.issue_watermark)
      reply.watermark_us = parts_.issue_watermark().time_us;
    peer->send(reply);
    CHECK(queued_name_changes_ > 0);
    --queued_name_changes_;
  };
  const bool posted = (is_content ? file_writes_ : name_changes_).post(answer);
  if (posted) return;
  --queued_name_changes_;
  peer->send(not_primary);
}

// ---- local clients ----

Result<Pos> PrimaryForwarding::write_locally(const std::string& name,
                                             FunctionRef<Result<Pos>(storage::ForwardedWriter&)> write) {
  if (state_ != State::serving) return make_error(Errc::unavailable, "this node is changing its role");
  if (local_ != nullptr) TRY(local_->holder.begin_transaction(name));
  Result<Pos> written = write(*storage::make_forwarded_writer(writer_parts(), name));
  if (local_ != nullptr) local_->holder.end_transaction(name);
  return written;
}

bool PrimaryForwarding::is_empty_file(const std::string& name) const {
  const auto st = parts_.store.stat(name);
  return st && st->st_size == 0;
}

// After a failed commit, an application reads inside a write transaction whether it took effect. The primary
// has reverted that commit, but until a quorum has the reversal, a failover can bring it back. A write
// transaction therefore begins only at a position that a quorum has. In rollback mode, SQLite itself
// reverts the commit before it begins another one.
bool PrimaryForwarding::is_on_quorum(const fuse::SqliteLock& lock, MonotonicTime deadline) const {
  if (quorum_ == nullptr || !quorum_->needs_quorum(lock.database)) return true;
  // The first reader takes the write lock to build the wal-index, and reads need no quorum.
  if (lock.kind == fuse::SqliteLock::Kind::write && !lock.in_read_transaction) return true;
  const auto database = parts_.store.find(lock.database);
  if (database == nullptr || database->deleted()) return true;
  const Txid txid = database->pos().txid;
  if (lock.kind == fuse::SqliteLock::Kind::write && database->is_tentative()) return false;
  return quorum_->wait(lock.database, txid, deadline).has_value() && database->pos().txid == txid;
}

// SQLite repeats a refused request until its busy timeout, which counts only its own pauses. All requests for
// one position therefore share one deadline.
bool PrimaryForwarding::reaches_quorum(const fuse::SqliteLock& lock) {
  CHECK(lock.kind != fuse::SqliteLock::Kind::shared);            // reads need no quorum
  constexpr auto kLongestWait = std::chrono::milliseconds(500);  // it stalls the readers of the same process
  if (is_on_quorum(lock, kLongAgo)) return true;
  ignore_error(capture_(lock.database), "the wait below decides");  // logs the reversal of a refused commit
  const auto database = parts_.store.find(lock.database);
  const Txid txid = database != nullptr ? database->pos().txid : Txid(0);
  MonotonicTime deadline;
  {
    MutexLock waits_lock(quorum_waits_mutex_);
    QuorumWait& wait = quorum_waits_[lock.database];
    if (wait.txid != txid) wait = {txid, deadline_in(kLongestWait)};
    deadline = wait.deadline;
  }
  if (!is_on_quorum(lock, deadline)) {
    ++refused_writes_;
    return false;
  }
  MutexLock waits_lock(quorum_waits_mutex_);
  quorum_waits_.erase(lock.database);
  return true;
}

// Outside a read transaction, SQLite takes WRITE only to rebuild the wal-index or to checkpoint. A replica's
// commit may be waiting for that rebuild, so the client would deadlock if it waited for the write token. The
// exception is a WRITE lock that is held already: the node may be holding it for a replica, which returns it
// only when another client asks for the token.
bool PrimaryForwarding::needs_no_token(const fuse::SqliteLock& lock) const {
  return lock.kind == fuse::SqliteLock::Kind::write && !lock.in_read_transaction &&
         !storage::has_wal_write_lock(parts_.store.backing_path(lock.database));
}

std::optional<fuse::LockArbiter::Verdict> PrimaryForwarding::try_admit(const fuse::SqliteLock& lock) {
  CHECK(local_ != nullptr);  // the mount serves locks only with forwarding
  using Kind = fuse::SqliteLock::Kind;
  if (lock.kind == Kind::checkpoint || lock.kind == Kind::exclusive) return Verdict::allow;
  if (state_ == State::ended)
    return lock.kind == Kind::shared || is_on_quorum(lock, kLongAgo) ? Verdict::allow : Verdict::wait;
  // The transaction that creates a database begins with its first read; see JournalTransactions.
  if (lock.kind == Kind::reserved && is_empty_file(lock.database)) return Verdict::allow;
  if (lock.kind == Kind::shared)
    return is_empty_file(lock.database) ? std::nullopt : std::optional(Verdict::allow);
  if (state_ >= State::draining) return Verdict::wait;
  if (needs_no_token(lock)) return Verdict::allow;
  if (!local_->holder.try_begin_transaction(lock.database)) return std::nullopt;
  if (is_on_quorum(lock, kLongAgo)) return Verdict::begin_transaction;
  local_->holder.end_transaction(lock.database);
  return std::nullopt;
}

fuse::LockArbiter::Verdict PrimaryForwarding::admit(const fuse::SqliteLock& lock) {
  CHECK(lock.kind != fuse::SqliteLock::Kind::checkpoint && lock.kind != fuse::SqliteLock::Kind::exclusive);
  using Kind = fuse::SqliteLock::Kind;
  const std::string& name = lock.database;
  // A client that asks for RESERVED holds SHARED, which blocks a replica's grant and its commit. After a
  // refusal, SQLite releases SHARED and tries again.
  const auto ends_wait = [this, lock] {
    return lock.kind == Kind::reserved ? storage::has_pending_lock(parts_.store.backing_path(lock.database))
                                       : needs_no_token(lock);
  };
  const bool may_end = lock.kind == Kind::reserved || !lock.in_read_transaction;
  const Result<Epoch> begun =
      may_end ? local_->holder.begin_transaction(name, ends_wait) : local_->holder.begin_transaction(name);
  if (begun.has_error() && begun.error().code == Errc::unavailable) return Verdict::wait;
  if (begun.has_error()) return needs_no_token(lock) ? Verdict::allow : Verdict::refuse;
  if (lock.kind == Kind::shared ? is_empty_file(name) : reaches_quorum(lock))
    return Verdict::begin_transaction;
  local_->holder.end_transaction(name);
  // Either a replica has created the database meanwhile, or the quorum does not have the current position.
  return lock.kind == Kind::shared ? Verdict::allow : Verdict::wait;
}

// This may end another client's use of the token. That is safe: SQLite's lock excludes forwarded commits.
void PrimaryForwarding::end_transaction(const std::string& database, std::uint64_t /*owner*/) {
  local_->holder.end_transaction(database);
}

bool PrimaryForwarding::expect_writer(const std::string& database, bool may_block) {
  return state_ != State::serving || local_->holder.expect_transaction(database, may_block);
}

}  // namespace sluice::server
