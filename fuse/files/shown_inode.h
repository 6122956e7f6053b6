// Inode numbers as clients see them. I9: before SQLite makes a journal, and before it removes a WAL, it
// compares the inode number at the database's path with that of the file it has open. A process that still
// has it from a mount that is gone would write old pages into the journal of this mount's clients, and they
// would roll back to them. So each mount shows numbers of its own: the backing files' with its device number
// above them. A mount that somebody still uses keeps its device number.
#pragma once

#include <sys/sysmacros.h>
#include <sys/types.h>

#include <cstdint>

namespace sluice::fuse {

inline constexpr int kAboveInodes = 40;

/// What clients see is the backing file's number XOR this.
inline std::uint64_t inode_mask_of(dev_t device) {
  return std::uint64_t{minor(device)} << kAboveInodes;
}

/// Could `shown`, in whatever mount of ours or in none, be the file that has `inode` in the backing tree?
inline bool shows_inode(ino_t shown, ino_t inode) {
  return ((shown ^ inode) & ((std::uint64_t{1} << kAboveInodes) - 1)) == 0;
}

}  // namespace sluice::fuse
