// The POSIX and flock(2) locks of a mount's clients, if the node serves them (decision 0023).
//
// Each lock owner gets its own open file description of the backing file. The kernel then decides conflicts,
// including those with the node's own locks on that file.
#pragma once

#include <fcntl.h>

#include <atomic>
#include <bitset>
#include <compare>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/descriptor_store.h"
#include "base/function_ref.h"
#include "fuse/files/open_files.h"

namespace sluice::fuse {

/// Thread-safe. Calls never wait for a lock. An int result is 0 or an errno.
class LockTable {
 public:
  struct Owner {
    InodeId node;
    std::uint64_t id = 0;  ///< the kernel's lock owner
    auto operator<=>(const Owner&) const = default;
  };
  /// A transaction (see LockArbiter) that lasts until `owner` unlocks `byte`.
  struct Transaction {
    std::string database;
    std::uint64_t owner = 0;
    std::uint64_t byte = 0;
  };

  /// Keeps the locks in `store` across a hot restart. Adopts those of the previous process for which
  /// `is_open` holds. Call it before the first lock request.
  void persist_in(DescriptorStore& store, FunctionRef<bool(InodeId, HandleId)> is_open) EXCLUDES(mutex_);

  /// F_SETLK. `file` is a descriptor of the backing file. EAGAIN on a conflict.
  int set(const Owner& owner, HandleId handle, int file, struct flock lock) EXCLUDES(mutex_);
  /// flock(2) with LOCK_SH, LOCK_EX or LOCK_UN. The lock belongs to `handle`. EAGAIN on a conflict.
  int set_flock(InodeId node, HandleId handle, int file, int operation) EXCLUDES(mutex_);
  /// F_GETLK. The process id of a conflicting lock is 0.
  int test(const Owner& owner, int file, struct flock& lock) EXCLUDES(mutex_);

  /// True from the owner's first lock until it unlocks the whole file.
  bool may_hold_locks(const Owner& owner) EXCLUDES(mutex_);
  /// False if the owner holds none of the five locks that SQLite's readers take in a wal-index.
  bool may_hold_read_mark(const Owner& owner) EXCLUDES(mutex_);

  /// True if the owner has a write lock on `byte`.
  bool holds_write_lock(const Owner& owner, std::uint64_t byte) EXCLUDES(mutex_);

  /// Records that the owner's lock on `byte` is the lock of a SQLite write transaction.
  void mark_writer(const Owner& owner, std::uint64_t byte) EXCLUDES(mutex_);
  /// True if any owner holds a marked lock.
  bool has_writers() EXCLUDES(mutex_);
  /// True if the kernel's lock owner `id` holds a marked lock on any file.
  bool is_writer(std::uint64_t id) EXCLUDES(mutex_);
  /// The number of marked locks that have been released. Does not take the mutex.
  std::uint64_t ended_writes() const { return ended_writes_.load(); }

  /// False if the owner has closed the file meanwhile, or already has a transaction on it.
  bool attach_transaction(const Owner& owner, Transaction transaction) EXCLUDES(mutex_);
  /// Removes and returns the owner's transaction if the range of `unlocked` covers its byte.
  std::optional<Transaction> detach_transaction(const Owner& owner, const struct flock& unlocked)
      EXCLUDES(mutex_);

  /// Releases all locks of the matching owners of `node`, and returns their transactions.
  std::vector<Transaction> release(InodeId node,
                                   FunctionRef<bool(std::uint64_t owner, HandleId handle)> matches)
      EXCLUDES(mutex_);

 private:
  struct Entry {
    UniqueFd file;
    HandleId handle;     ///< through which the owner took its last lock
    HandleId stored_as;  ///< the handle in its name in the DescriptorStore
    std::optional<Transaction> transaction{};
    bool may_hold_locks = true;
    std::bitset<5> read_marks{0b11111};         ///< those of a previous process are unknown
    std::optional<std::uint64_t> write_byte{};  ///< see mark_writer()
  };

  /// Returns nullptr if the owner is new, and cannot get a descriptor.
  Entry* enter(const Owner& owner, HandleId handle, int file) REQUIRES(mutex_);

  Mutex mutex_{"LockTable"};
  DescriptorStore* store_ GUARDED_BY(mutex_) = nullptr;
  std::map<Owner, Entry> entries_ GUARDED_BY(mutex_);
  std::atomic<std::uint64_t> ended_writes_{0};
};

}  // namespace sluice::fuse
