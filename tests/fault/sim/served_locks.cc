#include "tests/fault/sim/served_locks.h"

#include <sys/stat.h>

#include <cerrno>

#include "base/check.h"
#include "fuse/files/sqlite_lock.h"

namespace sluice::sim {
namespace {

using fuse::LockTable;
using fuse::ObserverSwitch;
using powerloss::AppFile;
using Verdict = fuse::LockArbiter::Verdict;

constexpr std::uint64_t kProcess = 1;  ///< SQLite treats all connections as those of one process

LockTable::Owner owner_of(const AppFile& file) {
  struct stat st{};
  CHECK(::fstat(file.fd, &st) == 0);
  return {fuse::InodeId(st.st_ino), kProcess};
}

}  // namespace

int ServedLocks::try_set(const AppFile& file, const struct flock& wanted) {
  if (file.fenced) return wanted.l_type == F_WRLCK ? ESTALE : 0;
  return table_.set(owner_of(file), fuse::HandleId(), file.fd, wanted);
}

int ServedLocks::set(const AppFile& file, const struct flock& wanted) {
  auto lock = fuse::sqlite_lock_of(file.kind, file.path, kProcess, wanted);
  if (lock) lock->in_read_transaction = table_.may_hold_read_mark(owner_of(file));
  if (!lock || file.fenced) {
    const int err = try_set(file, wanted);
    if (wanted.l_type != F_UNLCK || file.fenced) return err;
    if (const auto transaction = table_.detach_transaction(owner_of(file), wanted))
      end_transaction(*transaction);
    return err;
  }
  const ObserverSwitch::Use observer(observers_);
  fuse::LockArbiter* const gate = observer->lock_arbiter();
  const auto at_once = gate != nullptr ? gate->try_admit(*lock) : Verdict::allow;
  const Verdict verdict = at_once ? *at_once : gate->admit(*lock);
  if (verdict == Verdict::refuse || verdict == Verdict::wait) return EAGAIN;
  const int err = try_set(file, wanted);
  if (verdict == Verdict::allow || verdict == Verdict::allow_or_wait) return err;
  const LockTable::Transaction transaction = fuse::transaction_of(*lock, wanted, verdict);
  if (err == 0 && table_.attach_transaction(owner_of(file), transaction)) return 0;
  end_transaction(transaction);
  return err != 0 ? err : EAGAIN;
}

int ServedLocks::test(const AppFile& file, struct flock& lock) {
  if (!file.fenced) return table_.test(owner_of(file), file.fd, lock);
  lock.l_type = F_UNLCK;
  return 0;
}

void ServedLocks::release(const AppFile& file) {
  const auto all = [](std::uint64_t, fuse::HandleId) { return true; };
  for (const LockTable::Transaction& transaction : table_.release(owner_of(file).node, all))
    file.fenced ? end_transaction_later(transaction) : end_transaction(transaction);
}

void ServedLocks::end_transaction(const LockTable::Transaction& transaction) {
  const ObserverSwitch::Use observer(observers_);
  if (fuse::LockArbiter* const gate = observer->lock_arbiter())
    gate->end_transaction(transaction.database, transaction.owner);
}

// The thread that fences a database holds mutexes that the gate needs.
void ServedLocks::end_transaction_later(const LockTable::Transaction& transaction) {
  const auto observer = std::make_shared<ObserverSwitch::Use>(observers_);
  fuse::LockArbiter* const gate = (*observer)->lock_arbiter();
  if (gate == nullptr || gate->finishing_pool() == nullptr) return end_transaction(transaction);
  gate->finishing_pool()->post(
      [observer, gate, transaction] { gate->end_transaction(transaction.database, transaction.owner); });
}

}  // namespace sluice::sim
