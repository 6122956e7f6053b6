#include "fuse/ops/lock_ops.h"

#include <sys/file.h>

#include <algorithm>
#include <cerrno>

#include "base/check.h"
#include "fuse/files/sqlite_lock.h"
#include "storage/mount_access.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::fuse {
namespace {

constexpr auto kBlockedRetryPause = std::chrono::milliseconds(5);
/// close(2) returns before the RELEASE that ends its flock has arrived, so a conflict must last this long.
constexpr auto kReleaseDelay = std::chrono::milliseconds(25);
constexpr off_t kReadMarks = 5;

/// SQLite locks these bytes of a new database while that is still an empty ordinary file.
bool is_in_sqlite_lock_page(const struct flock& lock) {
  constexpr std::uint64_t kLockBytes = 512;
  const std::uint64_t offset = static_cast<std::uint64_t>(lock.l_start) - sqlite::kPendingByte;
  return lock.l_len > 0 && offset < kLockBytes &&
         static_cast<std::uint64_t>(lock.l_len) <= kLockBytes - offset;
}

bool takes_turn(const SqliteLock& lock) {
  return lock.kind == SqliteLock::Kind::write && lock.in_read_transaction;
}

}  // namespace

LockOps::LockOps(const OperationParts& parts, Dispatcher& dispatcher, ConnectionFence& fence,
                 OpenNodes& open_nodes, FileOps& files, WaitingWrites& waiting)
    : p_(parts), dispatcher_(dispatcher), open_nodes_(open_nodes), files_(files), waiting_(waiting) {
  // I11: a fenced connection may share its backing file with new ones, and must not block them.
  if (p_.serves_locks) fence.on_stale([this](InodeId node) { release_all(node); });
}

void LockOps::persist_in(DescriptorStore& store) {
  table_.persist_in(store, [this](InodeId id, HandleId handle) {
    const auto node = p_.nodes.find(id);
    return node && !node->stale && p_.handles.find(handle);
  });
}

void LockOps::test(Request request, const LockTable::Owner& owner, struct flock lock) {
  const auto node = open_nodes_.find_node(owner.node);
  if (!node || !node->file || node->stale) {
    lock.l_type = F_UNLCK;
  } else if (const int err = table_.test(owner, node->file->fd.get(), lock)) {
    return request.error(err);
  }
  request.lock(lock);
}

void LockOps::set(Request request, const LockRequest& wanted) {
  if (wanted.lock.l_type == F_WRLCK && !is_in_sqlite_lock_page(wanted.lock) &&
      files_.refuse_lock(request, wanted.owner.node))
    return;
  if (wanted.is_flock) return set_directly(request, wanted);
  if (wanted.lock.l_type == F_UNLCK) {
    const int err = table_.set(wanted.owner, wanted.handle, -1, wanted.lock);
    auto transaction = table_.detach_transaction(wanted.owner, wanted.lock);
    return transaction ? end_transactions({std::move(*transaction)}, std::move(request), err)
                       : request.error(err);
  }
  if (request.flight().begun_before()) {
    // The previous worker may have taken the lock without telling the client. If the arbiter now refused it,
    // the client would never release it, and would block every writer and this node's replication.
    struct flock undone = wanted.lock;
    undone.l_type = F_UNLCK;
    table_.set(wanted.owner, wanted.handle, -1, undone);
  }
  const auto node = p_.nodes.find(wanted.owner.node);
  if (!node || !node->linked || node->stale) return set_directly(request, wanted);
  auto lock = sqlite_lock_of(node->kind, node->names->path, wanted.owner.id, wanted.lock,
                             !table_.may_hold_locks(wanted.owner));
  if (!lock && hold_until_turn(request, wanted, *node)) return;
  if (!lock) return set_directly(request, wanted);
  const auto handle = p_.handles.find(wanted.handle);
  lock->read_only = handle && !handle->write_access;
  if (lock->kind == SqliteLock::Kind::exclusive)
    lock->is_only_client = std::ranges::count(p_.handles.of_node(node->id), false, &OpenFile::own) == 1;
  lock->in_read_transaction = table_.may_hold_read_mark(wanted.owner);
  set_through_arbiter(ObserverSwitch::Use(p_.observers), std::move(request), wanted, std::move(*lock));
}

// Holds the request if it begins the next attempt of a writer that was refused; see WriterQueue.
bool LockOps::hold_until_turn(Request& request, const LockRequest& wanted, const NodeView& node) {
  const auto first_mark = static_cast<off_t>(sqlite::ShmLock::read0);
  if (node.kind != FileKind::shm || wanted.lock.l_type != F_RDLCK || wanted.lock.l_start < first_mark ||
      wanted.lock.l_start >= first_mark + kReadMarks)
    return false;
  const std::string& database = node.names->database;
  return writers_.try_hold(database, wanted.owner.id, request.thread_id(), [&]() -> WriterQueue::Resume {
    return [=, this, held = std::make_shared<Request>(std::move(request))](bool has_turn) {
      const auto go_on = [=, this] {
        if (has_turn) writers_.reserve(database, wanted.owner.id);
        set_directly(*held, wanted);
      };
      const auto observer = std::make_shared<ObserverSwitch::Use>(p_.observers);
      LockArbiter* const arbiter = has_turn ? (*observer)->lock_arbiter() : nullptr;
      if (arbiter == nullptr || arbiter->expect_writer(database, false)) return go_on();
      // The snapshot has to follow the other nodes' commits.
      dispatcher_.post(
          [observer, arbiter, database, go_on] {
            arbiter->expect_writer(database, true);
            go_on();
          },
          &arbiter->waiting_pool());
    };
  });
}

// A fenced or virtual file has no locks. A read lock on it succeeds, so that its reader fails at the same
// later step as with the kernel's locks.
int LockOps::try_set(const LockRequest& wanted) {
  const InodeId id = wanted.owner.node;
  const auto node = open_nodes_.find_node(id);
  if (!node || !node->file || node->stale) return wanted.lock.l_type != F_WRLCK ? 0 : ESTALE;
  const int file = node->file->fd.get();
  const int operation = wanted.lock.l_type == F_WRLCK   ? LOCK_EX
                        : wanted.lock.l_type == F_RDLCK ? LOCK_SH
                                                        : LOCK_UN;
  const int err = wanted.is_flock ? table_.set_flock(id, wanted.handle, file, operation)
                                  : table_.set(wanted.owner, wanted.handle, file, wanted.lock);
  if (const auto now = p_.nodes.find(id); now && now->stale) release_all(id);  // fenced meanwhile
  return err;
}

void LockOps::set_directly(Request& request, const LockRequest& wanted) {
  answer_or_block(request, wanted, try_set(wanted));
}

void LockOps::answer_or_block(Request& request, const LockRequest& wanted, int err) {
  if (err != EAGAIN || !(wanted.blocks || wanted.is_flock)) return request.error(err);
  MutexLock lock(mutex_);
  if (stopped_) return request.error(ENOLCK);
  blocked_.push_back(
      {std::move(request), wanted, wanted.blocks ? MonotonicTime::max() : deadline_in(kReleaseDelay)});
  if (blocked_.size() > 1) return;
  retries_.post([this] { retry_blocked(); });
}

void LockOps::set_through_arbiter(ObserverSwitch::Use observer, Request request, const LockRequest& wanted,
                                  SqliteLock lock) {
  CHECK(wanted.lock.l_type != F_UNLCK && !lock.database.empty());  // an unlock never waits
  WaitingWrites::Ticket ticket;
  if (lock.begins_write_transaction()) {
    ticket = waiting_.enter(WaitingWrites::transaction);
    // A running transaction may need a further database before it can finish.
    if ((waiting_.is_paused(WaitingWrites::transaction) || files_.holds_back_writers()) &&
        !table_.is_writer(lock.owner))
      return wait_for_primary(request, wanted, lock);
  }
  if (takes_turn(lock) && !writers_.begin_turn(lock.database, lock.owner, request.thread_id()))
    return request.error(EAGAIN);
  LockArbiter* const arbiter = observer->lock_arbiter();
  const auto verdict = arbiter != nullptr ? arbiter->try_admit(lock) : LockArbiter::Verdict::allow;
  const bool may_wait_for_node = arbiter != nullptr && lock.kind == SqliteLock::Kind::shared;
  if (verdict == LockArbiter::Verdict::allow && may_wait_for_node) {
    request.flight().begin();
    const int err = try_set(wanted);
    if (err != EAGAIN) return request.error(err);
    if (!arbiter->locks_out_readers(lock.database)) return carry_out(request, wanted, lock, *verdict);
  } else if (verdict) {
    return carry_out(request, wanted, lock, *verdict);
  }
  const auto parked =
      std::make_shared<std::pair<ObserverSwitch::Use, Request>>(std::move(observer), std::move(request));
  dispatcher_.post(
      [this, parked, ticket, arbiter, wanted, verdict, asked = std::move(lock)] {
        const LockArbiter::Verdict decided = verdict ? *verdict : arbiter->admit(asked);
        const auto finish = [&] { carry_out(parked->second, wanted, asked, decided); };
        const bool reads = asked.kind == SqliteLock::Kind::shared && decided == LockArbiter::Verdict::allow;
        reads ? arbiter->between_writes(asked.database, finish) : finish();
      },
      &arbiter->waiting_pool());
}

void LockOps::carry_out(Request& request, const LockRequest& wanted, const SqliteLock& lock,
                        LockArbiter::Verdict verdict) {
  CHECK(wanted.lock.l_type != F_UNLCK);
  // Only a transaction has an end that the queue learns of.
  if (takes_turn(lock) && verdict != LockArbiter::Verdict::begin_transaction)
    writers_.end_turn(
        lock.database, lock.owner,
        verdict == LockArbiter::Verdict::refuse ? std::optional(request.thread_id()) : std::nullopt);
  if (verdict == LockArbiter::Verdict::refuse) return request.error(EAGAIN);
  if (verdict == LockArbiter::Verdict::wait) return wait_for_primary(request, wanted, lock);
  request.flight().begin();
  const bool was_held_back = files_.holds_back_writers();
  const int err = try_set(wanted);
  if (err == 0 && lock.begins_write_transaction()) {
    table_.mark_writer(wanted.owner, static_cast<std::uint64_t>(wanted.lock.l_start));
    waiting_.end_outage(lock.database);
  }
  if (verdict == LockArbiter::Verdict::allow || verdict == LockArbiter::Verdict::allow_or_wait) {
    // A role change takes SQLite's locks, and EXCLUSIVE for a database that no client has read yet.
    const bool may_be_node =
        verdict == LockArbiter::Verdict::allow_or_wait || was_held_back || files_.holds_back_writers();
    if (err == EAGAIN && may_be_node && !wanted.blocks) return wait_for_primary(request, wanted, lock);
    return answer_or_block(request, wanted, err);
  }
  const LockTable::Transaction transaction = transaction_of(lock, wanted.lock, verdict);
  CHECK(transaction.database == lock.database && transaction.owner == lock.owner);
  if (err == 0 && table_.attach_transaction(wanted.owner, transaction)) return request.error(0);
  end_transactions({transaction}, std::move(request), err != 0 ? err : EAGAIN);
}

// A waiting client cannot release its other locks, and the change that it waits for may need them.
bool LockOps::blocks_others_while_waiting(const LockRequest& wanted, const SqliteLock& lock) {
  // A client that asks for RESERVED holds SHARED, so it must give way to a writer that has PENDING.
  if (lock.kind == SqliteLock::Kind::reserved)
    return storage::has_pending_lock(p_.tree.directory() + "/" + lock.database);
  if (lock.kind != SqliteLock::Kind::write) return false;
  // unixShmLock() holds a mutex that the other connections of the process need. One of them may hold CKPT
  // for a checkpoint, or PENDING because it is closing. A role change needs both.
  const auto database = p_.nodes.find_path(lock.database);
  return table_.holds_write_lock(wanted.owner, static_cast<std::uint64_t>(sqlite::ShmLock::checkpoint)) ||
         (database && table_.holds_write_lock({*database, lock.owner}, sqlite::kPendingByte));
}

// Requests for CKPT or EXCLUSIVE do not wait, nor for WRITE outside a read transaction: SQLite itself repeats
// the recovery of a wal-index.
void LockOps::wait_for_primary(Request& request, const LockRequest& wanted, const SqliteLock& lock) {
  const bool may_wait = lock.kind == SqliteLock::Kind::shared || lock.begins_write_transaction();
  if (!may_wait || blocks_others_while_waiting(wanted, lock)) return request.error(EAGAIN);
  waiting_.wait(lock.database, std::move(request), EAGAIN,
                [this, wanted](Request again) { set(std::move(again), wanted); });
}

void LockOps::flush(std::optional<Request> request, const LockTable::Owner& owner) {
  const auto is_owner = [&owner](std::uint64_t id, HandleId) { return id == owner.id; };
  end_transactions(table_.release(owner.node, is_owner), std::move(request));
}

void LockOps::handle_released(InodeId node, HandleId handle) {
  const auto uses_handle = [handle](std::uint64_t, HandleId used) { return used == handle; };
  end_transactions(table_.release(node, uses_handle), std::nullopt);
}

void LockOps::release_all(InodeId node) {
  end_transactions(table_.release(node, [](std::uint64_t, HandleId) { return true; }), std::nullopt);
}

// The reply comes last, so that the node has applied the commit before the client's next statement begins.
void LockOps::end_transactions(std::vector<LockTable::Transaction> transactions,
                               std::optional<Request> request, int result) {
  struct Ending {
    ObserverSwitch::Use observer;
    std::vector<LockTable::Transaction> transactions;
    std::optional<Request> request;
  };
  if (transactions.empty()) {
    if (request) request->error(result);
    return;
  }
  const auto ending = std::make_shared<Ending>(
      Ending{ObserverSwitch::Use(p_.observers), std::move(transactions), std::move(request)});
  LockArbiter* const arbiter = ending->observer->lock_arbiter();
  const auto end = [this, ending, arbiter, result] {
    for (const LockTable::Transaction& transaction : ending->transactions) {
      if (arbiter != nullptr) arbiter->end_transaction(transaction.database, transaction.owner);
      writers_.end_turn(transaction.database, transaction.owner);
    }
    if (ending->request) ending->request->error(result);
  };
  ThreadPool* const pool = arbiter != nullptr ? arbiter->finishing_pool() : nullptr;
  pool != nullptr ? dispatcher_.post(end, pool) : end();
}

// Polls, because the kernel announces neither an unlock nor, to libfuse's callers, a signal. SQLite never
// waits for a lock in this way.
void LockOps::retry_blocked() {
  MutexLock lock(mutex_);
  while (!blocked_.empty()) {
    if (!stopped_) stopping_.wait_until(mutex_, deadline_in(kBlockedRetryPause));
    for (auto it = blocked_.begin(); it != blocked_.end();) {
      const int err = stopped_ ? ENOLCK : it->request.is_interrupted() ? EINTR : try_set(it->wanted);
      const bool has_ended = err != EAGAIN || monotonic_now() >= it->deadline;
      if (has_ended) it->request.error(err);
      it = has_ended ? blocked_.erase(it) : std::next(it);
    }
  }
}

void LockOps::stop() {
  {
    MutexLock lock(mutex_);
    stopped_ = true;
  }
  stopping_.notify_all();
  retries_.stop();
  writers_.stop();
}

}  // namespace sluice::fuse
