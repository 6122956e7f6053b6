// Recognises the lock requests that a LockArbiter decides. Pure functions.
#pragma once

#include "fuse/files/lock_table.h"
#include "fuse/observer.h"

namespace sluice::fuse {

/// Returns nullopt if `wanted`, a lock on the file `path`, is not one of SqliteLock's kinds.
/// `is_first` says that the owner holds no lock on the file.
std::optional<SqliteLock> sqlite_lock_of(FileKind kind, std::string_view path, std::uint64_t owner,
                                         const struct flock& wanted, bool is_first = false);
/// Returns the transaction that begins with `lock`, which sqlite_lock_of() has found in `wanted`.
LockTable::Transaction transaction_of(const SqliteLock& lock, const struct flock& wanted,
                                      LockArbiter::Verdict verdict);

}  // namespace sluice::fuse
