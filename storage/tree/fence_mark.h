#pragma once

namespace sluice::storage {

/// The extended attribute of a WAL or journal that a removed or renamed database has left
/// (fuse/ops/fenced_side_files.h). Such a file stays a side file wherever its directory moves. The value is
/// the result of FencedSideFiles::identify(), followed by the inode of the renamed database or by 0.
inline constexpr const char* kFenceMarkAttribute = "user.sluice.fenced";

}  // namespace sluice::storage
