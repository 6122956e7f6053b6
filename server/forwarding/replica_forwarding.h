// Write forwarding on a replica (decision 0023). It connects the mount and the halt API to the write tokens.
#pragma once

#include <atomic>

#include "base/log_limiter.h"
#include "fuse/ops/write_guard.h"
#include "server/forwarding/forwarding_parts.h"
#include "server/forwarding/halts.h"
#include "server/forwarding/lock_delegations.h"
#include "server/forwarding/name_forwarder.h"
#include "server/forwarding/new_databases.h"
#include "server/status/forwarding_status.h"

namespace sluice::server {

/// Thread-safe.
class ReplicaForwarding final : public replication::ForwardingHandler,
                                public fuse::LockArbiter,
                                public fuse::WriteForwarding {
 public:
  explicit ReplicaForwarding(const ForwardingParts& parts);
  ~ReplicaForwarding() override { stop(); }

  /// Both must stay valid until stop() returns. Call it before the first connection.
  void serve(storage::Replica& replica, storage::MountAccess& access);
  /// Gives up all tokens and halts before the primary changes. Commits in progress fail, and a client with an
  /// open transaction keeps SQLite's lock. Clients can request new tokens afterwards.
  void release_tokens();
  void stop();
  /// nullptr unless the mount serves locks.
  HaltApi* halts() { return parts_.config.write_modes().serves_locks ? &halts_ : nullptr; }
  ForwardingStatus status() const;
  /// For storage::ReplicaOptions.
  void position_changed(const std::string& name) { tokens_.notify(name); }
  void await_creation(const std::string& name) { new_databases_.await_end(name); }

  // replication::ForwardingHandler
  void connected(const replication::PeerPtr& peer) override;
  void received(const replication::PeerPtr& peer, const replication::Message& message,
                ByteView payload) override;
  void disconnected(const replication::PeerPtr& peer) override;

  // fuse::LockArbiter
  std::optional<Verdict> try_admit(const fuse::SqliteLock& lock) override;
  Verdict admit(const fuse::SqliteLock& lock) override;
  void end_transaction(const std::string& database, std::uint64_t owner) override;
  bool forwards(const fuse::NameChange& change) override { return names_.forwards(change); }
  int forward(const fuse::NameChange& change) override { return names_.forward(change); }
  ThreadPool& waiting_pool() override { return pools().waiting; }
  ThreadPool* finishing_pool() override { return &pools().finishing; }

  // fuse::WriteForwarding
  bool may_write(std::string_view database) const override { return delegations_.may_write(database); }
  bool may_create(const fuse::Op& op) const override { return new_databases_.allows(op); }
  bool ends_commit(const fuse::Op& op) const override;
  int before_commit(const fuse::Op& op) override;
  ThreadPool& pool() override { return pools().committing; }

 private:
  /// One for each step of a transaction, because each step can wait for another client's later step.
  struct Pools {
    ThreadPool waiting{"token-wait", 32};
    ThreadPool committing{"token-commit", 32};
    ThreadPool finishing{"token-finish", 8};
  };
  Pools& pools();
  std::shared_ptr<storage::ReplicaDatabase> find(const std::string& name) const;
  Pos position(const std::string& name) const;
  bool needs_token_to_read(const std::string& name) const;
  Result<void> begin_writing(const std::string& name, std::uint64_t owner);
  Result<Verdict> begin_creation_transaction(const fuse::SqliteLock& lock);
  Verdict refuse(const std::string& name, const Error& why) EXCLUDES(log_mutex_);

  const ForwardingParts parts_;
  std::atomic<storage::MountAccess*> access_{nullptr};
  std::atomic<storage::Replica*> replica_{nullptr};
  Mutex log_mutex_;
  LogLimiter refusals_ GUARDED_BY(log_mutex_);
  replication::TokenHolder tokens_;
  LockDelegations delegations_{tokens_};
  NewDatabases new_databases_{parts_.store, tokens_};
  NameForwarder names_{parts_.store, [this](const std::string& name) { return position(name); }};
  Halts halts_;
  Mutex pools_mutex_;
  std::unique_ptr<Pools> pools_ GUARDED_BY(pools_mutex_);  ///< created on demand; most replicas never write
};

}  // namespace sluice::server
