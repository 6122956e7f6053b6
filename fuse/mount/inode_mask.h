#pragma once

#include <sys/types.h>

#include <cstdint>
#include <string>

namespace sluice::storage {
class Store;
}

namespace sluice::fuse {

/// Returns what the mount `device` mixes into the inode numbers that it shows (fuse/files/shown_inode.h).
///
/// Backup programs read a file again if its number has changed. So a mount keeps the mask of its predecessor,
/// which DATA/inode-mask records, unless that mount may still have clients (I9). Without that record, the
/// mask is the device number, which the kernel does not reuse while the old mount has clients. `store` may be
/// nullptr. `is_inherited`: this is a hot restart, so the mask must not change.
std::uint64_t choose_inode_mask(storage::Store* store, const std::string& mountpoint, dev_t device,
                                bool is_inherited);
/// Call once the kernel has ended the mount with this mask, which proves that it has no clients left.
void note_mount_without_clients(storage::Store* store, std::uint64_t mask);

}  // namespace sluice::fuse
