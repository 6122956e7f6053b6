// The mount's observer on a replica: clients may read databases, but only the node (MountAccess) changes
// them. The errno returned here determines the error that SQLite reports to a writer.
#pragma once

#include <atomic>
#include <cerrno>
#include <string>

#include "fuse/observer.h"

namespace sluice::fuse {

/// Lets a replica's clients write while the node has the write token (decision 0023). Thread-safe.
class WriteForwarding {
 public:
  virtual ~WriteForwarding() = default;
  /// True if clients may write the database's WAL. Does not block.
  virtual bool may_write(std::string_view database) const = 0;
  /// True if `op` completes a transaction, or may block for another reason. Fast enough for a FUSE
  /// worker.
  virtual bool ends_commit(const Op& op) const = 0;
  /// Runs on pool() before such a write to a -wal, and waits for the primary. Returns 0, or an errno to fail
  /// the commit.
  virtual int before_commit(const Op& op) = 0;
  /// Runs on pool() instead of the sync of a -wal, because the primary makes the commit durable. Returns 0 or
  /// an errno.
  virtual int sync_commit(const Op& /*op*/) { return 0; }
  /// Runs an operation of a transaction in rollback mode (decision 0029), on pool() if it
  /// ends_commit(). Returns 0 or an errno, or nullopt if `op` belongs to none.
  virtual std::optional<int> run_pending(const Op& /*op*/, FunctionRef<int()> /*perform*/) {
    return std::nullopt;
  }
  /// See SideFileObserver and Observer for these two.
  virtual bool file_lacks_commits(std::string_view /*database*/) const { return false; }
  virtual std::shared_ptr<const storage::PendingFile> pending_file(std::string_view /*database*/) const {
    return nullptr;
  }
  /// See FileObserver::publish().
  virtual Published publish(const std::shared_ptr<storage::TrackedFile>& /*file*/, Publication) {
    return Published::read_only;
  }
  virtual ThreadPool& pool() = 0;
};

/// Tells the guard which names belong to the primary. Thread-safe, and fast enough for a FUSE worker.
class ReplicatedNames {
 public:
  virtual ~ReplicatedNames() = default;
  /// True for a replicated database with content.
  virtual bool is_replicated(std::string_view name) const = 0;
  virtual bool has_replicated_below(std::string_view directory) const = 0;
  /// True for the primary's ordinary files, directories and symbolic links.
  virtual bool is_replicated_entry(const std::string& path) const = 0;
  /// True once the node holds the database's write locks. Until then clients can open it only for reading.
  virtual bool is_locked(std::string_view name) const = 0;
  /// True if clients can get the write lock, or commits would wait for a quorum after a promotion
  /// (SideFileObserver::needs_wal_writes).
  virtual bool must_see_wal_writes(std::string_view name) const = 0;
};

struct WriteGuardOptions {
  /// replica-writes: wait. Databases may be opened read-write; the node holds SQLite's write locks, so
  /// writers get BUSY.
  bool allow_write_opens = false;
  /// Must outlive the guard. nullptr disables write forwarding.
  WriteForwarding* forwarding = nullptr;
  LockArbiter* lock_arbiter = nullptr;  ///< see Observer::lock_arbiter()
  /// See SideFileObserver.
  std::function<bool(const std::string&)> has_foreign_change = [](const std::string&) { return false; };
};

/// Thread-safe. All operations except forwarded commits run inline.
class WriteGuard final : public Observer, TreeObserver, FileObserver, SideFileObserver {
 public:
  /// `names` outlives the guard.
  WriteGuard(const ReplicatedNames& names, const WriteGuardOptions& options)
      : names_(names), options_(options) {}

  /// Allows clients to open databases. Until then recovery is incomplete and opens fail with EAGAIN.
  void start_serving() { serving_ = true; }
  /// Call before the node gives up SQLite's write locks. No further client can then get a writable WAL, or
  /// reset the wal-index, which would lift the fence of Replica::stop().
  void keep_new_writers_out() { keeps_writers_out_ = true; }

  bool can_run_inline(const Op& op) override { return !ends_forwarded_commit(op); }
  int run(const Op& op, FunctionRef<int()> perform) override;
  void opened(const Op&) override {}
  void released(const Op&) override {}
  std::shared_ptr<const storage::PendingFile> pending_file(std::string_view database) override {
    return options_.forwarding != nullptr ? options_.forwarding->pending_file(database) : nullptr;
  }
  ThreadPool* pool_for(const Op&) override {
    return options_.forwarding != nullptr ? &options_.forwarding->pool() : nullptr;
  }
  LockArbiter* lock_arbiter() override { return options_.lock_arbiter; }
  TreeObserver& tree() override { return *this; }
  FileObserver& files() override { return *this; }
  SideFileObserver& side_files() override { return *this; }

 private:
  TreeAccess access() const override { return TreeAccess::read_only; }
  bool may_remove(const std::string& path) const override { return !names_.is_replicated_entry(path); }
  Published publish(const std::shared_ptr<storage::TrackedFile>& file, Publication occasion) override {
    return options_.forwarding != nullptr ? options_.forwarding->publish(file, occasion)
                                          : Published::read_only;
  }
  bool file_lacks_commits(std::string_view database) override {
    return options_.forwarding != nullptr && options_.forwarding->file_lacks_commits(database);
  }
  bool has_foreign_change(std::string_view database) override {
    return options_.has_foreign_change(std::string(database));
  }
  bool hides_unused_side_files(std::string_view database) override { return names_.is_replicated(database); }
  bool needs_wal_writes(std::string_view database) override { return names_.must_see_wal_writes(database); }

  /// 0, or the errno that refuses the operation.
  int refuse(const Op& op) const;
  int refuse_open(const Op& op) const;
  int refuse_rename(const Op& op) const;
  bool is_forwarding(const Op& op) const {
    return options_.forwarding != nullptr && options_.forwarding->may_write(op.database);
  }
  bool ends_forwarded_commit(const Op& op) const {
    return options_.forwarding != nullptr && !op.own && !op.unlinked && options_.forwarding->ends_commit(op);
  }

  const ReplicatedNames& names_;
  const WriteGuardOptions options_;
  std::atomic<bool> serving_{false};
  std::atomic<bool> keeps_writers_out_{false};
};

}  // namespace sluice::fuse
