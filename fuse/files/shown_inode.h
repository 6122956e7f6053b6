// Inode numbers as clients see them (I9). Before SQLite creates a journal or removes a WAL, it checks that
// the database path still has the inode number of its open file. If a client of a dead mount passed that
// check, it would write stale pages to a journal that this mount's clients would then roll back. Each mount
// therefore mixes a number into the high bits, which differs from that of every dead mount with users
// (fuse/mount/inode_mask.h).
#pragma once

#include <sys/types.h>

#include <cstdint>

namespace sluice::fuse {

inline constexpr int kAboveInodes = 40;

/// SQLite shares locks and the wal-index among a process's connections to one inode number. A file that is
/// still open through a stale node therefore gets another number (I11), by an XOR with this mask.
inline constexpr std::uint8_t kMaxIncarnation = 0xff;
inline std::uint64_t incarnation_mask(std::uint8_t incarnation) {
  return std::uint64_t{incarnation} << 55;
}

/// True if `shown` could be the backing file `inode`, seen directly or through any Sluice mount.
inline bool shows_inode(ino_t shown, ino_t inode) {
  return ((shown ^ inode) & ((std::uint64_t{1} << kAboveInodes) - 1)) == 0;
}

/// True if a mount that shows the backing inode numbers XOR `mask` shows `inode` as `shown`.
inline bool is_shown_inode(std::uint64_t shown, std::uint64_t inode, std::uint64_t mask) {
  return ((shown ^ inode ^ mask) & ~incarnation_mask(kMaxIncarnation)) == 0;
}

}  // namespace sluice::fuse
