// Write forwarding on a replica (decision 0023). It connects the mount and the halt API to the write tokens.
#pragma once

#include "base/log_limiter.h"
#include "fuse/ops/write_guard.h"
#include "server/forwarding/file_forwarder.h"
#include "server/forwarding/forwarding_parts.h"
#include "server/forwarding/halts.h"
#include "server/forwarding/journal_transactions.h"
#include "server/forwarding/lock_delegations.h"
#include "server/forwarding/name_forwarder.h"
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
  void serve(storage::Replica& replica, storage::MountAccess& access) { databases_.serve(replica, access); }
  /// Gives up all tokens and halts before the primary changes. Commits in progress fail, and a client with an
  /// open transaction keeps SQLite's lock. Clients can request new tokens afterwards.
  void release_tokens();
  /// Call before a promotion, after release_tokens(): ends the transactions whose writes are pending.
  void end_pending_writes();
  /// Sends the writes to the files that are still open. Blocks.
  void publish_files() { ignore_error(files_.publish_all(), "their own closes report a failure"); }
  void stop();
  /// nullptr unless the mount serves locks.
  HaltApi* halts() { return serves_locks_ ? &halts_ : nullptr; }
  ForwardingStatus status() const;
  /// For storage::ReplicaOptions.
  void position_changed(const std::string& name) { tokens_.notify(name); }
  bool awaits_commit(const std::string& name, const Pos& pos) const {
    return transactions_.awaits_commit(name, pos);
  }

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
  int forward(const fuse::NameChange& change) override;
  bool locks_out_readers(const std::string& database) override;
  void between_writes(const std::string& database, FunctionRef<void()> action) override;
  bool expect_writer(const std::string& database, bool may_block) override {
    return tokens_.expect_transaction(database, may_block);
  }
  ThreadPool& waiting_pool() override { return waiting_; }
  ThreadPool* finishing_pool() override { return &finishing_; }

  // fuse::WriteForwarding
  bool may_write(std::string_view database) const override { return delegations_.may_write(database); }
  bool ends_commit(const fuse::Op& op) const override;
  int before_commit(const fuse::Op& op) override;
  int sync_commit(const fuse::Op& op) override;
  fuse::Published publish(const storage::FilePtr& file, fuse::Publication occasion) override {
    return files_.publish(file, occasion);
  }
  std::optional<int> run_pending(const fuse::Op& op, FunctionRef<int()> perform) override;
  std::shared_ptr<const storage::PendingFile> pending_file(std::string_view database) const override;
  bool file_lacks_commits(std::string_view database) const override;
  ThreadPool& pool() override { return committing_; }

 private:
  std::shared_ptr<storage::ReplicaDatabase> find(const std::string& name) const {
    return databases_.find(name);
  }
  Pos position(const std::string& name) const { return databases_.position(name); }
  std::shared_ptr<storage::ForwardingDatabase> incomplete_source(const fuse::Op& op) const;
  bool needs_token_to_read(const std::string& name) const;
  Result<void> begin_writing(const std::string& name, std::uint64_t owner);
  Result<Verdict> begin_reading(const fuse::SqliteLock& lock);
  Result<void> begin_journal_transaction(const std::string& name, std::uint64_t owner);
  Verdict refuse(const std::string& name, const Error& why) EXCLUDES(log_mutex_);

  const ForwardingParts parts_;
  const bool serves_locks_ = parts_.config.write_modes().serves_locks;
  ReplicaDatabases databases_{parts_.store};
  Mutex log_mutex_{"ReplicaForwarding.log"};
  LogLimiter refusals_ GUARDED_BY(log_mutex_);
  replication::TokenHolder tokens_;
  LockDelegations delegations_{tokens_};
  JournalTransactions transactions_{databases_, tokens_};
  NameForwarder names_{parts_.store, [this](const std::string& name) { return position(name); },
                       parts_.on_forwarded_commit};
  FileForwarder files_{parts_.store, databases_, names_, serves_locks_};
  Halts halts_;
  // One pool for each step of a transaction, because each step can wait for another client's later step.
  ThreadPool waiting_{"token-wait", 32};
  ThreadPool committing_{"token-commit", 32};
  ThreadPool finishing_{"token-finish", 8};
};

}  // namespace sluice::server
