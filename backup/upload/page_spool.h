#pragma once

#include <array>
#include <map>
#include <optional>
#include <string>

#include "base/temp_file.h"
#include "storage/ltx/encoder.h"

namespace sluice::backup {

/// Collects compressed pages in any order, and passes the last version of each to an encoder. Beyond 1 MiB
/// they go to a temporary file, which always leaves free space on the disk for commits. Not thread-safe.
class PageSpool {
 public:
  explicit PageSpool(std::string tmp_dir) : tmp_dir_(std::move(tmp_dir)) {}

  /// Drops all pages if `page_size` is not that of the pages so far.
  void set_page_size(std::uint32_t page_size);
  /// `block` is the page's LZ4 block. Errc::no_space if the disk is nearly full.
  Result<void> add(Pgno pgno, ByteView block);
  /// Drops the pages above `pages`.
  void truncate(std::uint32_t pages);
  Result<void> write_to(ltx::Encoder& encoder) const;
  /// Of all the blocks that were added.
  std::uint64_t size_bytes() const { return file_bytes_ + tail_.size(); }

 private:
  /// Pages are grouped, which keeps the table small for both a few pages and all pages of a large database.
  static constexpr std::uint32_t kGroupPages = 64;
  struct Slot {
    std::uint64_t offset : 47;
    std::uint64_t length : 17;  ///< 0: the spool lacks the page
  };
  Result<void> flush();

  const std::string tmp_dir_;
  std::uint32_t page_size_ = 0;
  std::map<std::uint32_t, std::array<Slot, kGroupPages>> groups_;  ///< by page number / kGroupPages
  std::optional<TempFile> file_;
  std::uint64_t file_bytes_ = 0;
  Bytes tail_;  ///< the bytes that follow the file's
};

}  // namespace sluice::backup
