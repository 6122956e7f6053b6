#include "backup/upload/pack_writer.h"

#include "storage/ltx/checksum.h"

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
    crc_ = ltx::crc64(bytes, crc_);
  }
  if (extents.empty() || extents.back().pack != pack_ || extents.back().range().end != position)
    extents.push_back({position, 0, pack_, pack_bytes_});
  extents.back().length += bytes.size();
  pack_bytes_ += bytes.size();
  return {};
}

Result<void> PackWriter::finish() {
  if (writer_ != nullptr) {
    if (before_storing) TRY(before_storing(pack_, pack_bytes_));
    std::array<std::byte, sizeof crc_> crc{};
    store_be(crc.data(), std::exchange(crc_, 0));
    TRY(writer_->write(crc));
    TRY(std::exchange(writer_, nullptr)->finish());
  }
  pack_.random = next_random();
  pack_bytes_ = 0;
  return {};
}

}  // namespace sluice::backup
