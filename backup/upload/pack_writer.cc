#include "backup/upload/pack_writer.h"

namespace sluice::backup {
namespace {

constexpr std::uint64_t kPackBytes = 64u << 20;

}  // namespace

Result<void> PackWriter::add(const storage::Revision& file, const storage::ByteRanges& ranges,
                             const Extents& known) {
  Extents extents;
  for (storage::ByteRange rest{0, file.version.size}; !rest.empty();) {
    const auto [part, is_new] = ranges.first_part(rest);
    rest.begin = part.end;
    if (!is_new) {
      for (const Extent& extent : slice(known, part)) extents.push_back(extent);
      continue;
    }
    Result<void> written;
    const Result<void> read = blocks_.read_verified(file, part, [&](std::uint64_t position, ByteView bytes) {
      return written = write(position, bytes, extents);
    });
    TRY(written);
    if (read.has_error()) return make_error(Errc::not_found, read.error().message);
  }
  pending_[file.version.digest] = std::move(extents);
  return {};
}

Result<void> PackWriter::write(std::uint64_t position, ByteView bytes, Extents& extents) {
  if (cancelled_()) return make_error(Errc::cancelled, "the backup has stopped");
  if (pack_bytes_ >= kPackBytes) TRY(finish());
  if (writer_ == nullptr) {
    pack_ = {generation_, random_u64()};
    TRY_ASSIGN(writer_, remote_.create(pack_.key(), now_ms_, IfExists::replace));
  }
  TRY(writer_->write(bytes));
  if (extents.empty() || extents.back().pack != pack_ || extents.back().range().end != position)
    extents.push_back({position, 0, pack_, pack_bytes_});
  extents.back().length += bytes.size();
  pack_bytes_ += bytes.size();
  return {};
}

Result<void> PackWriter::finish() {
  pack_bytes_ = 0;
  if (writer_ != nullptr) TRY(std::exchange(writer_, nullptr)->finish());
  for (auto& [digest, extents] : std::exchange(pending_, {})) stored_[digest] = std::move(extents);
  return {};
}

}  // namespace sluice::backup
