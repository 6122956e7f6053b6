#pragma once

#include <list>

#include "fuse/files/lock_table.h"
#include "fuse/ops/dispatcher.h"
#include "fuse/ops/file_ops.h"
#include "fuse/ops/open_nodes.h"
#include "fuse/ops/waiting_writes.h"
#include "fuse/ops/writer_queue.h"

namespace sluice::fuse {

/// The arguments of SETLK and SETLKW.
struct LockRequest {
  LockTable::Owner owner;
  HandleId handle;
  struct flock lock{};
  bool blocks = false;    ///< F_SETLKW
  bool is_flock = false;  ///< flock(2), for which only the type of `lock` counts
};

/// Handles the FUSE requests for locks, if OperationParts::serves_locks. Asks the observer's LockArbiter
/// before it grants one of SQLite's locks. Any other lock excludes only the clients of this node.
class LockOps {
 public:
  LockOps(const OperationParts& parts, Dispatcher& dispatcher, ConnectionFence& fence, OpenNodes& open_nodes,
          FileOps& files, WaitingWrites& waiting);

  /// See LockTable::persist_in().
  void persist_in(DescriptorStore& store);
  void test(Request request, const LockTable::Owner& owner, struct flock lock);
  void set(Request request, const LockRequest& wanted);
  /// A process has closed a descriptor of the file, or has exited. POSIX releases all its locks on the file.
  /// Answers `request`, if there is one, when the transactions of those locks have ended.
  void flush(std::optional<Request> request, const LockTable::Owner& owner);
  /// Releases the locks that belong to an open file description (F_OFD_SETLK and flock).
  void handle_released(InodeId node, HandleId handle);
  /// See Mount::ended_writes().
  std::uint64_t ended_writes() const { return table_.ended_writes(); }
  bool has_write_transactions() { return table_.has_writers(); }
  /// Fails the requests that still wait in F_SETLKW.
  void stop() EXCLUDES(mutex_);

 private:
  struct Blocked {
    Request request;
    LockRequest wanted;
    MonotonicTime deadline;
  };

  int try_set(const LockRequest& wanted);
  bool hold_until_turn(Request& request, const LockRequest& wanted, const NodeView& node);
  void set_directly(Request& request, const LockRequest& wanted) EXCLUDES(mutex_);
  void answer_or_block(Request& request, const LockRequest& wanted, int err) EXCLUDES(mutex_);
  void set_through_arbiter(ObserverSwitch::Use observer, Request request, const LockRequest& wanted,
                           SqliteLock lock);
  void carry_out(Request& request, const LockRequest& wanted, const SqliteLock& lock,
                 LockArbiter::Verdict verdict);
  bool blocks_others_while_waiting(const LockRequest& wanted, const SqliteLock& lock);
  void wait_for_primary(Request& request, const LockRequest& wanted, const SqliteLock& lock);
  void release_all(InodeId node);
  /// Answers `request`, if there is one, with `result` after the transactions have ended.
  void end_transactions(std::vector<LockTable::Transaction> transactions, std::optional<Request> request,
                        int result = 0);
  void retry_blocked() EXCLUDES(mutex_);

  const OperationParts& p_;
  Dispatcher& dispatcher_;
  OpenNodes& open_nodes_;
  FileOps& files_;
  WaitingWrites& waiting_;
  LockTable table_;
  WriterQueue writers_;

  Mutex mutex_{"LockOps"};
  CondVar stopping_;
  bool stopped_ GUARDED_BY(mutex_) = false;
  std::list<Blocked> blocked_ GUARDED_BY(mutex_);  ///< retry_blocked() runs while this is not empty
  ThreadPool retries_{"lock-wait", 1};
};

}  // namespace sluice::fuse
