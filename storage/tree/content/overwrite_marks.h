// Bytes that are written in place can survive a power failure without the file's new modification time. A
// start must then read the file to notice them. DATA/overwritten tells it which files to read.
//
// The file has one byte for each value of the last 16 bits of a FileVersion::id. Files can therefore share a
// mark, which costs only a needless read, and a node syncs it at most 65,536 times between two clean stops.
#pragma once

#include "base/os.h"

namespace sluice::storage {

inline constexpr const char* kOverwriteMarksFile = "/overwritten";

/// Durably marks the file `id`, before its bytes are written in place.
Result<void> mark_as_overwritten(FileSystem& fs, const std::string& data_dir, std::uint64_t id);
/// `marks` is the content of DATA/overwritten.
bool is_marked_as_overwritten(ByteView marks, std::uint64_t id);

}  // namespace sluice::storage
