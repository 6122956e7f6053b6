// Recognises the lock requests that a WriteGate decides. Pure functions.
#pragma once

#include "fuse/files/lock_table.h"
#include "fuse/observer.h"

namespace sluice::fuse {

/// Returns nullopt if `wanted`, a lock on the file `path`, is not one of GatedLock's kinds.
/// `is_first` says that the owner holds no lock on the file.
std::optional<GatedLock> gated_lock_of(FileKind kind, std::string_view path, std::uint64_t owner,
                                       const struct flock& wanted, bool is_first = false);
/// Returns the turn that begins with `lock`, which gated_lock_of() has found in `wanted`.
LockTable::Turn turn_of(const GatedLock& lock, const struct flock& wanted, WriteGate::Verdict verdict);

}  // namespace sluice::fuse
