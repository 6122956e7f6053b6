#include "storage/replica/commit_image.h"

namespace sluice::storage {

Result<void> CommitImage::append(ByteView bytes) {
  constexpr std::size_t kMaxInMemory = std::size_t{1} << 20;
  if (spool_ == nullptr && size_ + bytes.size() > kMaxInMemory) {
    TRY_ASSIGN(auto spool, fs_.open(spool_path_, {.write = true, .create = true}));
    TRY(fs_.unlink(spool_path_));
    TRY(spool->write_at(0, memory_));
    spool_ = std::move(spool);
    memory_ = Bytes();
  }
  if (spool_ != nullptr) {
    TRY(spool_->write_at(size_, bytes));
  } else {
    memory_.insert(memory_.end(), bytes.begin(), bytes.end());
  }
  size_ += bytes.size();
  return {};
}

ltx::Source CommitImage::source() const {
  return spool_ != nullptr ? ltx::file_source(spool_.get()) : ltx::memory_source(memory_);
}

}  // namespace sluice::storage
