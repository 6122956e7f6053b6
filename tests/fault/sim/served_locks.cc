#include "tests/fault/sim/served_locks.h"

#include <sys/stat.h>

#include <cerrno>

#include "base/check.h"
#include "fuse/files/gated_lock.h"

namespace sluice::sim {
namespace {

using fuse::LockTable;
using fuse::ObserverSwitch;
using powerloss::AppFile;
using Verdict = fuse::WriteGate::Verdict;

constexpr std::uint64_t kProcess = 1;  ///< SQLite treats all connections as those of one process

LockTable::Owner owner_of(const AppFile& file) {
  struct stat st {};
  CHECK(::fstat(file.fd, &st) == 0);
  return {fuse::InodeId(st.st_ino), kProcess};
}

}  // namespace

int ServedLocks::try_set(const AppFile& file, const struct flock& wanted) {
  if (file.fenced) return wanted.l_type == F_WRLCK ? ESTALE : 0;
  return table_.set(owner_of(file), fuse::HandleId(), file.fd, wanted);
}

int ServedLocks::set(const AppFile& file, const struct flock& wanted) {
  const auto lock = fuse::gated_lock_of(file.kind, file.path, kProcess, wanted);
  if (!lock || file.fenced) {
    const int err = try_set(file, wanted);
    if (wanted.l_type != F_UNLCK || file.fenced) return err;
    if (const auto turn = table_.detach_turn(owner_of(file), wanted)) end_turn(*turn);
    return err;
  }
  const ObserverSwitch::Use observer(observers_);
  fuse::WriteGate* const gate = observer->write_gate();
  const auto at_once = gate != nullptr ? gate->try_admit(*lock) : Verdict::allow;
  const Verdict verdict = at_once ? *at_once : gate->admit(*lock);
  if (verdict == Verdict::refuse) return EAGAIN;
  const int err = try_set(file, wanted);
  if (verdict == Verdict::allow) return err;
  const LockTable::Turn turn = fuse::turn_of(*lock, wanted, verdict);
  if (err == 0 && table_.attach_turn(owner_of(file), turn)) return 0;
  end_turn(turn);
  return err != 0 ? err : EAGAIN;
}

int ServedLocks::test(const AppFile& file, struct flock& lock) {
  if (!file.fenced) return table_.test(owner_of(file), file.fd, lock);
  lock.l_type = F_UNLCK;
  return 0;
}

void ServedLocks::release(const AppFile& file) {
  const auto all = [](std::uint64_t, fuse::HandleId) { return true; };
  for (const LockTable::Turn& turn : table_.release(owner_of(file).node, all))
    file.fenced ? end_turn_later(turn) : end_turn(turn);
}

void ServedLocks::end_turn(const LockTable::Turn& turn) {
  const ObserverSwitch::Use observer(observers_);
  if (fuse::WriteGate* const gate = observer->write_gate()) gate->end_turn(turn.database, turn.owner);
}

// The thread that fences a database holds mutexes that the gate needs.
void ServedLocks::end_turn_later(const LockTable::Turn& turn) {
  const auto observer = std::make_shared<ObserverSwitch::Use>(observers_);
  fuse::WriteGate* const gate = (*observer)->write_gate();
  if (gate == nullptr || gate->finishing_pool() == nullptr) return end_turn(turn);
  gate->finishing_pool()->post([observer, gate, turn] { gate->end_turn(turn.database, turn.owner); });
}

}  // namespace sluice::sim
