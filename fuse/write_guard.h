// The mount's observer on a replica: clients read databases, only the node itself (MountAccess) changes them.
// What SQLite says to a writer follows from the errno chosen here (DESIGN §5).
#pragma once

#include <atomic>
#include <functional>
#include <memory>
#include <string>

#include "fuse/observer.h"

namespace sluice::fuse {

/// Databases that clients of a replica may write for a while (storage/halt/forwarding_database.h).
/// Thread-safe.
class WriteForwarding {
 public:
  virtual ~WriteForwarding() = default;
  /// May clients open this one for writing? Quick.
  virtual bool may_write(std::string_view database) const = 0;
  /// Is it about to be lent, or is it? Then every WRITE to its -wal is to be seen. Quick.
  virtual bool sees_writes(std::string_view database) const = 0;
  /// Does this WRITE to a -wal make a transaction whole? Quick.
  virtual bool ends_commit(const Op& op) const = 0;
  /// Before such a write: 0, or the errno that refuses the commit. Waits for the primary, on pool().
  virtual int before_commit(const Op& op) = 0;
  virtual ThreadPool& pool() = 0;
};

struct WriteGuardOptions {
  /// replica-writes: wait. Databases may be opened read-write; the node holds SQLite's write locks, so
  /// writers get BUSY.
  bool allow_write_opens = false;
  /// Is `name` a database that this node replicates (with content)? A database that only this node has is an
  /// ordinary file that may be deleted or renamed. Thread-safe, quick.
  std::function<bool(std::string_view name)> is_replicated;
  /// With allow_write_opens: does the node hold the write locks of this replicated database? Until then it
  /// opens read-only. Thread-safe, quick.
  std::function<bool(std::string_view name)> is_locked;
  /// Would this node's commits to the database wait, were it the primary (Observer::needs_wal_writes)? Empty:
  /// no.
  std::function<bool(std::string_view name)> is_gated{};
  /// Is there a replicated database below this directory? Thread-safe, quick.
  std::function<bool(std::string_view directory)> has_replicated_below;
  /// nullptr: none ever is. Outlives the guard.
  WriteForwarding* forwarding = nullptr;
};

/// Thread-safe. Everything runs inline, but commits in databases that are lent.
class WriteGuard final : public Observer {
 public:
  explicit WriteGuard(WriteGuardOptions options) : options_(std::move(options)) {}

  /// Clients may open databases from now on. Before, opens get EAGAIN: recovery has not made the files whole
  /// yet.
  void start_serving() { serving_ = true; }
  /// The write locks are about to go. Where they are what keeps clients from writing, opens get EAGAIN again.
  void stop_serving() {
    if (options_.allow_write_opens) serving_ = false;
  }

  bool can_run_inline(const Op& op) override { return !ends_forwarded_commit(op); }
  int run(const Op& op, FunctionRef<int()> perform) override;
  void opened(const Op&) override {}
  void released(const Op&) override {}
  bool writable() const override { return options_.allow_write_opens; }
  bool needs_wal_writes(std::string_view database) override {
    return (options_.is_gated && options_.is_gated(database)) ||
           (options_.forwarding != nullptr && options_.forwarding->sees_writes(database));
  }
  ThreadPool* pool_for(const Op&) override {
    return options_.forwarding != nullptr ? &options_.forwarding->pool() : nullptr;
  }

 private:
  /// 0, or the errno that refuses the operation.
  int refuse(const Op& op) const;
  int refuse_open(const Op& op) const;
  int refuse_rename(const Op& op) const;
  bool is_forwarding(const Op& op) const {
    return options_.forwarding != nullptr && options_.forwarding->may_write(op.database);
  }
  bool ends_forwarded_commit(const Op& op) const {
    return op.kind == OpKind::write && op.file == FileKind::wal && !op.own && !op.unlinked &&
           is_forwarding(op) && options_.forwarding->ends_commit(op);
  }

  const WriteGuardOptions options_;
  std::atomic<bool> serving_{false};
};

}  // namespace sluice::fuse
