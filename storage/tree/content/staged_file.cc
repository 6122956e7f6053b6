#include "storage/tree/content/staged_file.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>

#include "base/check.h"

namespace sluice::storage {

Result<void> StagedFile::open(std::uint64_t limit) {
  if (const int err = confined::open_regular(fs_.locate(path_), O_RDWR | O_CREAT, 0600, file_))
    return errno_error("create " + path_, err);
  TRY_ASSIGN(const std::uint64_t size, file_size(file_.get(), path_));
  if (size > limit && ::ftruncate(file_.get(), static_cast<off_t>(limit)) != 0)
    return errno_error("truncate " + path_, errno);
  if (!hasher_ || hasher_->size() > limit) {
    TRY_ASSIGN(hasher_, base_ != nullptr ? table_.hash(base_, base_size_) : Result<Hasher>(Hasher()));
  }
  for (Bytes piece; hasher_->size() < std::min(size, limit); hasher_->update(piece)) {
    piece.resize(std::min<std::uint64_t>(kContentPieceBytes, std::min(size, limit) - hasher_->size()));
    TRY(read_full(file_.get(), hasher_->size(), piece, path_));
  }
  return {};
}

Result<void> StagedFile::append(ByteView bytes) {
  CHECK(file_ && hasher_);  // after open()
  TRY(write_full(file_.get(), size(), bytes, "the file"));
  // Starting the writeback now shortens the final sync, during which commits wait.
  if (bytes.size() >= kContentPieceBytes / 4)
    (void)::sync_file_range(file_.get(), static_cast<off_t>(size()), static_cast<off_t>(bytes.size()),
                            SYNC_FILE_RANGE_WRITE);
  hasher_->update(bytes);
  return {};
}

ContentPtr StagedFile::finish() const {
  CHECK(!file_ && hasher_);  // after check()
  const std::string moved = table_.temporary_path();
  return table_.stage(fs_.rename(path_, moved).has_value() ? moved : path_, *hasher_, base_, base_size_);
}

Result<void> StagedFile::check(const FileVersion& version) {
  file_.reset();
  if (size() == version.size && hasher_->digest() == version.digest) return {};
  return make_error(Errc::corrupt, "its content does not match its digest");
}

}  // namespace sluice::storage
