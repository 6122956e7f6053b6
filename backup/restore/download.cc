#include "backup/restore/download.h"

#include <algorithm>

namespace sluice::backup {
namespace {

constexpr std::uint64_t kChunkBytes = 4u << 20;

}  // namespace

Download::Download(const Archive& archive, std::vector<Object> objects, std::uint64_t first_offset,
                   std::size_t parallelism)
    : archive_(archive),
      objects_(std::move(objects)),
      parallelism_(parallelism),
      next_offset_(first_offset),
      pool_("download", parallelism) {}

void Download::request_more() {
  while (chunks_.size() <= parallelism_ && next_object_ < objects_.size()) {
    const Object& object = objects_[next_object_];
    if (next_offset_ >= object.size) {
      ++next_object_;
      next_offset_ = 0;
      continue;
    }
    const auto chunk = chunks_.emplace_back(std::make_shared<Chunk>());
    chunk->bytes = std::move(spare_);
    chunk->bytes.resize(std::min(kChunkBytes, object.size - next_offset_));
    pool_.post([this, chunk, source = archive_.source(object), offset = next_offset_] {
      Result<void> outcome = source(offset, chunk->bytes);
      MutexLock lock(mutex_);
      chunk->outcome = std::move(outcome);
      arrived_.notify_all();
    });
    next_offset_ += chunk->bytes.size();
  }
}

Result<void> Download::read(ByteSpan out) {
  while (!out.empty()) {
    request_more();
    if (chunks_.empty()) return make_error(Errc::internal, "a read went past the end of a download");
    Chunk& chunk = *chunks_.front();
    {
      MutexLock lock(mutex_);
      while (!chunk.outcome) arrived_.wait(mutex_);  // each request has timeouts
      if (chunk.outcome->has_error()) return *chunk.outcome;
    }
    const std::size_t n = std::min(out.size(), chunk.bytes.size() - used_);
    std::memcpy(out.data(), chunk.bytes.data() + used_, n);
    out = out.subspan(n);
    used_ += n;
    if (used_ < chunk.bytes.size()) break;
    spare_ = std::move(chunk.bytes);
    chunks_.pop_front();
    used_ = 0;
  }
  return {};
}

}  // namespace sluice::backup
