// Whole reads and writes on plain descriptors: the files of a live database are opened by MountAccess, not by
// FileSystem.
#pragma once

#include <cstdint>
#include <string>

#include "base/bytes.h"
#include "base/errors.h"

namespace sluice::storage::apply {

/// Fills `out` or fails; Errc::corrupt when the file ends before. `what` names the file.
Result<void> read_full(int fd, std::uint64_t offset, ByteSpan out, const std::string& what);
/// Fills `out` with the pages of the WAL frames that follow each other from `offset` on.
Result<void> read_pages_of_frames(int fd, std::uint64_t offset, ByteSpan out, std::size_t page_size,
                                  const std::string& what);
Result<void> write_full(int fd, std::uint64_t offset, ByteView data, const std::string& what);
Result<std::uint64_t> file_size(int fd, const std::string& what);
Result<void> sync_data(int fd, const std::string& what);
/// Room on the disk for these bytes, whatever the file's size; it stays what it is. Errc::no_space; a file
/// system that cannot promise room is no error.
Result<void> allocate(int fd, std::uint64_t offset, std::uint64_t length, const std::string& what);

/// Gives the file at `fd` the permissions and (when we may) the owner of the file or directory `model`, so
/// that the users who can open a database can open what belongs to it (SQLite's findCreateFileMode).
/// `mode_mask` limits the permissions.
void inherit_owner(int fd, const std::string& model, unsigned mode_mask);

}  // namespace sluice::storage::apply
