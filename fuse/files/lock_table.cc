#include "fuse/files/lock_table.h"

#include <sys/file.h>

#include <algorithm>
#include <cerrno>
#include <cinttypes>
#include <cstdio>

#include "base/confined.h"
#include "base/log.h"
#include "storage/backing_guard.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::fuse {
namespace {

constexpr const char* kLockLabelPrefix = "lock-";

std::string lock_label(const LockTable::Owner& owner, HandleId handle) {
  return fmt::format("{}{:x}-{:x}-{:x}", kLockLabelPrefix, owner.node.value(), owner.id, handle.value());
}

// Closing is not enough, because the supervisor closes its duplicate later.
void unlock_whole_file(int file) {
  struct flock all{};
  all.l_type = F_UNLCK;
  (void)::fcntl(file, F_OFD_SETLK, &all);
  ::flock(file, LOCK_UN);
}

bool covers(const struct flock& lock, std::uint64_t offset) {
  const auto byte = static_cast<off_t>(offset);
  return lock.l_start <= byte && (lock.l_len == 0 || byte - lock.l_start < lock.l_len);
}

// The node's guard has locked a byte that SQLite's locks include, so the clients' locks leave it out.
int test_around_guard(int file, struct flock& lock) {
  for (struct flock part : storage::around_guard_bytes(lock)) {
    if (::fcntl(file, F_OFD_GETLK, &part) != 0) return errno;
    if (part.l_type == F_UNLCK) continue;
    lock = part;
    return 0;
  }
  lock.l_type = F_UNLCK;
  return 0;
}

// A lock in two parts must not be granted by half. Only the table locks bytes of the upper part, so that one
// cannot fail after the test.
int set_around_guard(int file, const struct flock& lock) {
  std::vector<struct flock> parts = storage::around_guard_bytes(lock);
  if (parts.empty()) return ENOLCK;
  if (struct flock upper = parts.back(); parts.size() > 1 && lock.l_type != F_UNLCK) {
    if (const int err = test_around_guard(file, upper)) return err;
    if (upper.l_type != F_UNLCK) return EAGAIN;
  }
  for (struct flock& part : parts)
    if (::fcntl(file, F_OFD_SETLK, &part) != 0) return errno;
  return 0;
}

UniqueFd open_again(int file) {
  const int access = ::fcntl(file, F_GETFL) & O_ACCMODE;
  return UniqueFd(::open(confined::descriptor_path(file).c_str(), access | O_CLOEXEC));
}

}  // namespace

void LockTable::persist_in(DescriptorStore& store, FunctionRef<bool(InodeId, HandleId)> is_open) {
  MutexLock lock(mutex_);
  store_ = &store;
  for (const std::string& label : store.list(kLockLabelPrefix)) {
    std::uint64_t node = 0;
    std::uint64_t owner = 0;
    std::uint64_t handle = 0;
    const int fields =
        std::sscanf(label.c_str(), "lock-%" SCNx64 "-%" SCNx64 "-%" SCNx64, &node, &owner, &handle);
    UniqueFd file = store.take(label);
    if (fields == 3 && is_open(InodeId(node), HandleId(handle))) {
      entries_.emplace(Owner{InodeId(node), owner},
                       Entry{std::move(file), HandleId(handle), HandleId(handle)});
    } else {
      unlock_whole_file(file.get());
      store.drop(label);
    }
  }
}

LockTable::Entry* LockTable::enter(const Owner& owner, HandleId handle, int file) {
  if (const auto it = entries_.find(owner); it != entries_.end()) {
    // The kernel can give a closed file's owner to the next open, whose lock may overtake the RELEASE.
    it->second.handle = handle;
    return &it->second;
  }
  UniqueFd own = open_again(file);
  // A lock that a hot restart would drop unnoticed must not be granted.
  if (!own || (store_ != nullptr && store_->keep(lock_label(owner, handle), own.get()).has_error()))
    return nullptr;
  return &entries_.emplace(owner, Entry{std::move(own), handle, handle, {}, false, {}}).first->second;
}

int LockTable::set_flock(InodeId node, HandleId handle, int file, int operation) {
  MutexLock guard(mutex_);
  const Owner owner{node, handle.value()};  // the kernel's owners are random, so they differ from it
  if (operation == LOCK_UN && !entries_.contains(owner)) return 0;
  const Entry* const entry = enter(owner, handle, file);
  if (entry == nullptr) return ENOLCK;
  return ::flock(entry->file.get(), operation | LOCK_NB) == 0 ? 0 : errno;
}

int LockTable::set(const Owner& owner, HandleId handle, int file, struct flock lock) {
  MutexLock guard(mutex_);
  if (lock.l_type != F_UNLCK && enter(owner, handle, file) == nullptr) return ENOLCK;
  const auto it = entries_.find(owner);
  if (it == entries_.end()) return 0;
  lock.l_pid = 0;
  if (const int err = set_around_guard(it->second.file.get(), lock)) return err;
  const bool is_whole_file = lock.l_start == 0 && lock.l_len == 0;
  if (lock.l_type != F_UNLCK || is_whole_file) it->second.may_hold_locks = lock.l_type != F_UNLCK;
  for (std::size_t mark = 0; mark < it->second.read_marks.size(); ++mark)
    if (covers(lock, static_cast<std::uint64_t>(sqlite::ShmLock::read0) + mark))
      it->second.read_marks[mark] = lock.l_type != F_UNLCK;
  if (auto& byte = it->second.write_byte; byte && lock.l_type == F_UNLCK && covers(lock, *byte)) {
    byte.reset();
    ++ended_writes_;
  }
  return 0;
}

void LockTable::mark_writer(const Owner& owner, std::uint64_t byte) {
  MutexLock lock(mutex_);
  if (const auto it = entries_.find(owner); it != entries_.end()) it->second.write_byte = byte;
}

bool LockTable::has_writers() {
  MutexLock lock(mutex_);
  return std::ranges::any_of(entries_, [](const auto& one) { return one.second.write_byte.has_value(); });
}

bool LockTable::is_writer(std::uint64_t id) {
  MutexLock lock(mutex_);
  return std::ranges::any_of(entries_,
                             [id](const auto& one) { return one.first.id == id && one.second.write_byte; });
}

bool LockTable::may_hold_read_mark(const Owner& owner) {
  MutexLock lock(mutex_);
  const auto it = entries_.find(owner);
  return it != entries_.end() && it->second.read_marks.any();
}

// F_GETLK reports the locks of every open file description, and F_OFD_GETLK only those of the others.
bool LockTable::holds_write_lock(const Owner& owner, std::uint64_t byte) {
  MutexLock lock(mutex_);
  const auto it = entries_.find(owner);
  const auto finds_lock = [&it, byte](int command) {
    struct flock probe{};
    probe.l_type = F_RDLCK;
    probe.l_start = static_cast<off_t>(byte);
    probe.l_len = 1;
    return ::fcntl(it->second.file.get(), command, &probe) == 0 && probe.l_type != F_UNLCK;
  };
  // The node may take or release the byte between the probes, so look for other holders before and after.
  return it != entries_.end() && !finds_lock(F_OFD_GETLK) && finds_lock(F_GETLK) && !finds_lock(F_OFD_GETLK);
}

bool LockTable::may_hold_locks(const Owner& owner) {
  MutexLock lock(mutex_);
  const auto it = entries_.find(owner);
  return it != entries_.end() && it->second.may_hold_locks;
}

int LockTable::test(const Owner& owner, int file, struct flock& lock) {
  MutexLock guard(mutex_);
  const auto it = entries_.find(owner);
  lock.l_pid = 0;
  if (const int err = test_around_guard(it != entries_.end() ? it->second.file.get() : file, lock))
    return err;
  lock.l_pid = 0;
  return 0;
}

bool LockTable::attach_transaction(const Owner& owner, Transaction transaction) {
  MutexLock lock(mutex_);
  const auto it = entries_.find(owner);
  if (it == entries_.end() || it->second.transaction) return false;
  it->second.transaction = std::move(transaction);
  return true;
}

std::optional<LockTable::Transaction> LockTable::detach_transaction(const Owner& owner,
                                                                    const struct flock& unlocked) {
  MutexLock lock(mutex_);
  const auto it = entries_.find(owner);
  if (it == entries_.end() || !it->second.transaction) return std::nullopt;
  const bool covered = covers(unlocked, it->second.transaction->byte);
  return covered ? std::exchange(it->second.transaction, std::nullopt) : std::nullopt;
}

std::vector<LockTable::Transaction> LockTable::release(InodeId node,
                                                       FunctionRef<bool(std::uint64_t, HandleId)> matches) {
  std::vector<Transaction> transactions;
  MutexLock lock(mutex_);
  for (auto it = entries_.lower_bound({node, 0}); it != entries_.end() && it->first.node == node;) {
    auto& [owner, entry] = *it;
    if (!matches(owner.id, entry.handle)) {
      // The next process adopts only a lock whose name has an open handle.
      if (store_ != nullptr && matches(owner.id, entry.stored_as) &&
          store_->keep(lock_label(owner, entry.handle), entry.file.get()).has_value())
        store_->drop(lock_label(owner, std::exchange(entry.stored_as, entry.handle)));
      ++it;
      continue;
    }
    unlock_whole_file(entry.file.get());
    if (store_ != nullptr) store_->drop(lock_label(owner, entry.stored_as));
    if (entry.write_byte) ++ended_writes_;
    if (entry.transaction) transactions.push_back(std::move(*entry.transaction));
    it = entries_.erase(it);
  }
  return transactions;
}

}  // namespace sluice::fuse
