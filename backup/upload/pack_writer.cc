#include "backup/upload/pack_writer.h"

#include <algorithm>

namespace sluice::backup {
namespace {

constexpr std::uint64_t kPackBytes = 64u << 20;

}  // namespace

Result<void> PackWriter::write(std::uint64_t position, ByteView bytes, Extents& extents) {
  if (pack_bytes_ >= kPackBytes) TRY(finish());
  if (embedded_ != nullptr) {
    Bytes& pack = *embedded_->try_emplace(pack_, std::make_shared<Bytes>()).first->second;
    pack.insert(pack.end(), bytes.begin(), bytes.end());
  } else {
    if (writer_ == nullptr) {
      TRY_ASSIGN(writer_, remote_.create(pack_.key(), now_ms_, IfExists::replace));
    }
    TRY(writer_->write(bytes));
  }
  if (extents.empty() || extents.back().pack != pack_ || extents.back().range().end != position)
    extents.push_back({position, 0, pack_, pack_bytes_});
  extents.back().length += bytes.size();
  pack_bytes_ += bytes.size();
  return {};
}

bool PackWriter::has_stored(const Extents& extents) const {
  return std::ranges::count(extents, pack_, &Extent::pack) == 0;
}

Result<void> PackWriter::finish() {
  if (writer_ != nullptr) TRY(std::exchange(writer_, nullptr)->finish());
  pack_.random = random_u64();
  pack_bytes_ = 0;
  return {};
}

}  // namespace sluice::backup
