// A file in which a database image is assembled. Page p is at offset (p - 1) * page size.
#pragma once

#include <memory>
#include <string>

#include "base/os.h"
#include "storage/types/ids.h"

namespace sluice::storage {

/// Not thread-safe.
class ImageFile {
 public:
  /// Creates or truncates `path`.
  static Result<ImageFile> create(FileSystem& fs, const std::string& path, std::uint32_t page_size);
  static Result<ImageFile> open(FileSystem& fs, const std::string& path, std::uint32_t page_size, bool write);

  /// Makes the empty image a reflink of the file `source`, if the file system has reflinks. write() then
  /// skips the pages that the image has, so that they keep sharing their blocks.
  void clone(FileSystem& fs, const std::string& source);
  /// Consecutive pages are gathered and written together.
  Result<void> write(Pgno pgno, ByteView page);
  /// Pages from `first` on, as many as `out` holds.
  Result<void> read(Pgno first, ByteSpan out);
  Result<void> flush();
  /// Flushes buffered pages, resizes the file to `pages` pages and syncs it.
  Result<void> finish(std::uint32_t pages);

  std::uint32_t page_size() const { return page_size_; }
  const std::string& path() const { return file_->path(); }
  File& file() { return *file_; }

 private:
  ImageFile(std::unique_ptr<File> file, std::uint32_t page_size)
      : file_(std::move(file)), page_size_(page_size) {}

  std::unique_ptr<File> file_;
  std::uint32_t page_size_;
  Bytes present_;  ///< has the size of a page after clone()
  Bytes run_;
  std::uint64_t run_at_ = 0;
};

}  // namespace sluice::storage
