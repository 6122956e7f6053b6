// The 32 KiB blocks of a wal-index, either mapped from the file or held as a private copy.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "base/errors.h"
#include "base/fd.h"
#include "base/mutex.h"
#include "storage/types/ids.h"

namespace sluice::storage {

/// Only one thread may append. Other calls may run concurrently with it.
class IndexBlocks {
 public:
  /// Maps the first `count` blocks of `fd`, or anonymous memory if `fd` is -1.
  Result<void> map(int fd, std::size_t count) EXCLUDES(mutex_);
  void clear() EXCLUDES(mutex_);
  std::size_t count() const EXCLUDES(mutex_);
  /// nullptr: not mapped.
  std::byte* block(std::uint32_t number) const EXCLUDES(mutex_);

  /// Indexes `pages` as frames first, first + 1, …, removing entries left by an unpublished append.
  /// Idempotent. Errc::corrupt if the index is damaged; Errc::internal if the blocks are not mapped.
  Result<void> append(std::uint32_t first, std::span<const std::uint32_t> pages);
  /// Page number of a frame, 0 if the block is not mapped or the slot is empty.
  std::uint32_t page_of(std::uint32_t frame) const;
  /// Last frame in 1…mx_frame that holds `pgno`, 0 if none does.
  std::uint32_t find(Pgno pgno, std::uint32_t mx_frame) const;

 private:
  mutable Mutex mutex_{"IndexBlocks"};
  std::vector<Mapping> blocks_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
