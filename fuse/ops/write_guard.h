// The mount's observer on a replica: clients may read databases, but only the node (MountAccess) changes
// them. The errno returned here determines the error that SQLite reports to a writer.
#pragma once

#include <atomic>
#include <functional>
#include <string>

#include "fuse/observer.h"

namespace sluice::fuse {

/// Lets a replica's clients write while the node has the write token (decision 0023). Thread-safe.
class WriteForwarding {
 public:
  virtual ~WriteForwarding() = default;
  /// True if clients may open the database for writing. Does not block.
  virtual bool may_write(std::string_view database) const = 0;
  /// True if `op` belongs to the first transaction of a new database. Fast enough for a FUSE worker.
  virtual bool may_create(const Op& /*op*/) const { return false; }
  /// True if this operation on a -wal or journal completes a transaction. Fast enough for a FUSE worker.
  virtual bool ends_commit(const Op& op) const = 0;
  /// Runs on pool() before such an operation and waits for the primary. Returns 0, or an errno to fail the
  /// commit.
  virtual int before_commit(const Op& op) = 0;
  virtual ThreadPool& pool() = 0;
};

struct WriteGuardOptions {
  /// replica-writes: wait. Databases may be opened read-write; the node holds SQLite's write locks, so
  /// writers get BUSY.
  bool allow_write_opens = false;
  /// True if `name` is a replicated database with content. A local-only database is an ordinary file that may
  /// be deleted or renamed. Must be thread-safe and fast.
  std::function<bool(std::string_view name)> is_replicated;
  /// With allow_write_opens: true once the node holds the database's write locks. Until then clients can open
  /// it only for reading. Must be thread-safe and fast.
  std::function<bool(std::string_view name)> is_locked;
  /// True if commits would wait for a quorum after a promotion (Observer::needs_wal_writes). Empty: false.
  std::function<bool(std::string_view name)> needs_quorum{};
  /// True if a replicated database exists below `directory`. Must be thread-safe and fast.
  std::function<bool(std::string_view directory)> has_replicated_below;
  /// Must outlive the guard. nullptr disables write forwarding.
  WriteForwarding* forwarding = nullptr;
  LockArbiter* lock_arbiter = nullptr;  ///< see Observer::lock_arbiter()
  /// True for the primary's directories and symbolic links. Must be thread-safe and fast. Empty: false.
  std::function<bool(const std::string& path)> is_replicated_entry{};
};

/// Thread-safe. All operations except forwarded commits run inline.
class WriteGuard final : public Observer {
 public:
  explicit WriteGuard(WriteGuardOptions options) : options_(std::move(options)) {}

  /// Allows clients to open databases. Until then recovery is incomplete and opens fail with EAGAIN.
  void start_serving() { serving_ = true; }

  bool can_run_inline(const Op& op) override { return !ends_forwarded_commit(op); }
  int run(const Op& op, FunctionRef<int()> perform) override;
  void opened(const Op&) override {}
  void released(const Op&) override {}
  bool may_remove(const std::string& path) const override {
    return !options_.is_replicated_entry || !options_.is_replicated_entry(path);
  }
  bool writable() const override { return options_.allow_write_opens; }
  bool needs_wal_writes(std::string_view database) override {
    return options_.needs_quorum && options_.needs_quorum(database);
  }
  History history(const std::string& name) override {
    return options_.is_replicated(name) ? History::replicated : History::none;
  }
  ThreadPool* pool_for(const Op&) override {
    return options_.forwarding != nullptr ? &options_.forwarding->pool() : nullptr;
  }
  LockArbiter* lock_arbiter() override { return options_.lock_arbiter; }

 private:
  /// 0, or the errno that refuses the operation.
  int refuse(const Op& op) const;
  int refuse_open(const Op& op) const;
  int refuse_rename(const Op& op) const;
  bool is_forwarding(const Op& op) const {
    return options_.forwarding != nullptr && options_.forwarding->may_write(op.database);
  }
  bool is_creating(const Op& op) const {
    return options_.forwarding != nullptr && options_.forwarding->may_create(op);
  }
  bool ends_forwarded_commit(const Op& op) const {
    return options_.forwarding != nullptr && !op.own && !op.unlinked && options_.forwarding->ends_commit(op);
  }

  const WriteGuardOptions options_;
  std::atomic<bool> serving_{false};
};

}  // namespace sluice::fuse
