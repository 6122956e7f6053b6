#include "backup/upload/pack_writer.h"

namespace sluice::backup {
namespace {

constexpr std::uint64_t kPackBytes = 64u << 20;

}  // namespace

Result<void> PackWriter::add(const storage::ManifestEntry& entry, const std::vector<Extent>& known) {
  std::vector<Extent> extents;
  std::uint64_t offset = 0;
  for (const Extent& extent : known) {
    if (extent.pack == PackId()) {
      TRY(upload(entry.content, offset, offset + extent.length, extents));
    } else {
      extents.push_back(extent);
    }
    offset += extent.length;
  }
  TRY(upload(entry.content, offset, entry.file.size, extents));
  pending_[entry.file.digest] = std::move(extents);
  return {};
}

Result<void> PackWriter::upload(const storage::ContentPtr& content, std::uint64_t offset, std::uint64_t end,
                                std::vector<Extent>& extents) {
  for (Bytes piece; offset < end; offset += piece.size()) {
    piece.resize(std::min<std::uint64_t>(storage::kContentPieceBytes, end - offset));
    if (const Result<void> read = files_.read(content, offset, piece); read.has_error())
      return make_error(Errc::not_found, read.error().message);
    if (pack_bytes_ >= kPackBytes) TRY(finish());
    if (writer_ == nullptr) {
      pack_ = {generation_, random_u64()};
      TRY_ASSIGN(writer_, remote_.create(pack_.key(), now_ms_, IfExists::replace));
    }
    TRY(writer_->write(piece));
    if (extents.empty() || extents.back().pack != pack_ ||
        extents.back().offset + extents.back().length != pack_bytes_)
      extents.push_back({pack_, pack_bytes_, 0});
    extents.back().length += piece.size();
    pack_bytes_ += piece.size();
  }
  return {};
}

Result<void> PackWriter::finish() {
  pack_bytes_ = 0;
  if (writer_ != nullptr) TRY(std::exchange(writer_, nullptr)->finish());
  for (auto& [digest, extents] : std::exchange(pending_, {})) stored_[digest] = std::move(extents);
  return {};
}

}  // namespace sluice::backup
