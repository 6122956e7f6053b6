// Write forwarding on the primary (decision 0023): serves the replicas' requests, and makes local clients
// wait for the write token.
#pragma once

#include <atomic>
#include <map>

#include "fuse/lock_arbiter.h"
#include "replication/tokens/token_holder.h"
#include "server/forwarding/file_receiver.h"
#include "server/forwarding/forwarding_parts.h"
#include "server/forwarding/halts.h"
#include "server/status/forwarding_status.h"
#include "storage/quorum_waiter.h"
#include "storage/wal/wal_index_process.h"

namespace sluice::server {

/// Thread-safe.
class PrimaryForwarding final : public replication::ForwardingHandler, public fuse::LockArbiter {
 public:
  /// `quorum` must outlive this object; see storage::PipelineOptions for it and the flag. For the functions,
  /// see storage::ForwardedWriterParts. They are not called after stop().
  PrimaryForwarding(const ForwardingParts& parts, Epoch epoch, storage::QuorumWaiter* quorum,
                    bool holds_all_commits, std::function<Result<void>(const std::string&)> capture,
                    std::function<Result<void>(const std::string&)> check_logged);
  ~PrimaryForwarding() override;

  /// Starts granting tokens. `access` must stay valid until stop() returns.
  void start(storage::MountAccess& access);
  /// See replication::TokenQueue for these three. After refuse_all(), local clients need no token.
  bool drain(FunctionRef<MonotonicTime()> deadline);
  void refuse_all();
  void stop();
  /// After drain(): waits for the changes of names and files that have begun. It then tells the replicas, so
  /// that the end of their connection leaves the outcome of no request unknown.
  void end_name_changes(FunctionRef<MonotonicTime()> deadline) EXCLUDES(peers_mutex_);
  /// Prepares a hot restart: like drain(), and also waits for the replicas' changes of names. Returns false
  /// if it has waited until `deadline`.
  bool finish_writes(MonotonicTime deadline);
  /// Runs `write` with a writer of the database, in turn with the local clients. Blocks.
  Result<Pos> write_locally(const std::string& name,
                            FunctionRef<Result<Pos>(storage::ForwardedWriter&)> write);

  ForwardingStatus status() const;
  /// How often a local client has not got the write lock because a quorum lacked the database's position.
  std::uint64_t refused_writes() const { return refused_writes_; }
  /// nullptr unless the mount serves locks.
  HaltApi* halts() { return local_ != nullptr ? &local_->halts : nullptr; }

  void received(const replication::PeerPtr& peer, const replication::Message& message,
                ByteView payload) override;
  void connected(const replication::PeerPtr& peer) override EXCLUDES(peers_mutex_);
  void disconnected(const replication::PeerPtr& peer) override EXCLUDES(peers_mutex_);

  std::optional<Verdict> try_admit(const fuse::SqliteLock& lock) override;
  Verdict admit(const fuse::SqliteLock& lock) override;
  void end_transaction(const std::string& database, std::uint64_t owner) override;
  bool expect_writer(const std::string& database, bool may_block) override;
  ThreadPool& waiting_pool() override { return local_->waiting; }

 private:
  enum class State {
    paused,
    serving,
    draining,  ///< no transaction begins, but the running ones may still change files
    leaving,   ///< nothing changes names or files any more
    ended,
  };
  /// Exists only if the mount serves locks.
  struct LocalClients {
    explicit LocalClients(const std::function<Pos(const std::string&)>& position);
    replication::TokenHolder holder;
    Halts halts;
    ThreadPool waiting{"token-wait", 32};
    ThreadPool delivery{"token-local", 1};
  };
  struct QuorumWait {
    Txid txid;
    MonotonicTime deadline;
  };
  std::unique_ptr<LocalClients> make_local_clients() const;
  replication::TokenQueueOptions queue_options(Epoch epoch);
  storage::ForwardedWriterParts writer_parts() const;
  bool takes_changes() const { return state_ == State::serving || state_ == State::draining; }
  bool needs_no_token(const fuse::SqliteLock& lock) const;
  bool is_empty_file(const std::string& name) const;
  bool is_on_quorum(const fuse::SqliteLock& lock, MonotonicTime deadline) const;
  bool reaches_quorum(const fuse::SqliteLock& lock) EXCLUDES(quorum_waits_mutex_);
  void forget_peer(const replication::PeerPtr& peer) EXCLUDES(peers_mutex_);
  void change_name_later(const replication::PeerPtr& peer, const replication::NameRequest& request,
                         ByteView payload);

  const ForwardingParts parts_;
  storage::QuorumWaiter* const quorum_;  ///< nullptr unless all commits wait for it
  const std::function<Result<void>(const std::string&)> capture_;
  const std::function<Result<void>(const std::string&)> check_logged_;
  std::atomic<State> state_{State::paused};
  Mutex quorum_waits_mutex_{"PrimaryForwarding.quorum_waits"};
  std::map<std::string, QuorumWait> quorum_waits_ GUARDED_BY(quorum_waits_mutex_);  ///< by database
  // Set before state_ becomes `serving`.
  storage::MountAccess* access_ = nullptr;
  std::unique_ptr<storage::WalIndexProcess> wal_index_process_;
  const std::unique_ptr<LocalClients> local_ = make_local_clients();
  replication::PeerPtr local_peer_;  ///< the local clients, as the queue sees them
  replication::TokenQueue queue_;
  std::atomic<std::uint64_t> refused_writes_{0};
  std::atomic<unsigned> queued_name_changes_{0};
  Mutex peers_mutex_{"PrimaryForwarding.peers"};
  std::set<replication::PeerPtr> peers_ GUARDED_BY(peers_mutex_);  ///< that may still wait for an answer
  CondVar peers_changed_;
  const storage::ManifestRecorder recorder_;
  FileReceiver files_;
  ThreadPool name_changes_{"name-change", 1};
  ThreadPool file_writes_{"file-write", 16};
};

}  // namespace sluice::server
