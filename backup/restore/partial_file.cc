#include "backup/restore/partial_file.h"

#include <algorithm>
#include <type_traits>

#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::uint64_t kSaveEveryBytes = 32u << 20;  ///< of download

template <class T>
ByteView raw_bytes(const T& value) {
  return std::as_bytes(std::span(&value, 1));
}

}  // namespace

/// The content of the progress file, followed by its CRC-64. A build with another layout ignores the file,
/// because the sizes or the decoder's checksums then differ.
struct PartialFile::Saved {
  std::uint64_t snapshot_id = 0;
  Txid target;
  std::uint32_t page_size = 0;
  ltx::Decoder::Progress progress;
};

// The file may also have pages of later objects, up to the earlier target. A plan for the same or a later
// target rewrites all of those.
std::optional<ltx::Decoder::Progress> PartialFile::load(const RestorePlan& plan) const {
  static_assert(std::is_trivially_copyable_v<Saved>);
  Saved saved;
  const auto bytes = read_file(fs_, progress_path(), sizeof saved + sizeof(std::uint64_t));
  if (bytes.has_error() || bytes->size() != sizeof saved + sizeof(std::uint64_t)) return std::nullopt;
  if (ltx::crc64(ByteView(*bytes).first(sizeof saved)) !=
      load_le<std::uint64_t>(bytes->data() + sizeof saved))
    return std::nullopt;
  std::memcpy(static_cast<void*>(&saved), bytes->data(), sizeof saved);
  const bool usable = saved.snapshot_id == snapshot_id_ && saved.target <= plan.point.txid &&
                      saved.page_size == plan.point.page_size;
  return usable ? std::optional(saved.progress) : std::nullopt;
}

Result<void> PartialFile::save(const ltx::Decoder::Progress& progress) {
  TRY(image_->flush());
  TRY(image_->file().sync_data());
  const Saved saved{snapshot_id_, point_.txid, point_.page_size, progress};
  Bytes bytes(sizeof saved + sizeof(std::uint64_t));
  std::ranges::copy(raw_bytes(saved), bytes.begin());
  store_le(bytes.data() + sizeof saved, ltx::crc64(ByteView(bytes).first(sizeof saved)));
  saved_offset_ = progress.offset;
  return write_file_atomically(fs_, progress_path(), bytes);
}

Result<std::optional<ltx::Decoder::Progress>> PartialFile::begin(const RestorePlan& plan) {
  using storage::ImageFile;
  const Object& snapshot = plan.objects.front();
  point_ = plan.point;
  checksums_.clear();
  snapshot_id_ = ltx::hash64(as_bytes(fmt::format("{} {} {} {} {}", source_url_, snapshot.level, snapshot.max,
                                                  snapshot.size, snapshot.stored_ms)));
  const auto progress = load(plan);
  auto existing = ImageFile::open(fs_, path_, point_.page_size, true);
  const auto size = existing.has_value() ? existing->file().size() : existing.error();
  if (progress && size.has_value() && *size != 0) {
    image_ = std::move(*existing);
    TRY(save(*progress));  // records the new target
    return progress;
  }
  discard();
  TRY_ASSIGN(image_, ImageFile::create(fs_, path_, point_.page_size));
  saved_offset_ = 0;
  return std::optional<ltx::Decoder::Progress>();
}

Result<void> PartialFile::page(Pgno pgno, ByteView content) {
  if (pgno.value() > checksums_.size()) checksums_.resize(pgno.value());
  checksums_[pgno.value() - 1] = ltx::page_checksum(pgno, content);
  return image_->write(pgno, content);
}

Result<void> PartialFile::reached(const ltx::Decoder::Progress& progress) {
  if (progress.offset - saved_offset_ >= kSaveEveryBytes) return save(progress);
  image_->file().start_writeback(0, 0);
  return {};
}

Result<Checksum> PartialFile::end() {
  TRY(image_->finish(point_.pages));
  checksums_.resize(point_.pages);
  Bytes page(point_.page_size);
  Checksum database = kEmptyChecksum;
  for (std::uint32_t index = 0; index < point_.pages; ++index) {
    const Pgno pgno(index + 1);
    if (pgno == lock_page(point_.page_size)) continue;
    if (checksums_[index] == Checksum{}) {
      TRY(image_->read(pgno, page));
      checksums_[index] = ltx::page_checksum(pgno, page);
    }
    database = ltx::toggle(database, checksums_[index]);
  }
  image_.reset();
  return database;
}

bool PartialFile::has_progress() const {
  const auto exists = file_exists(fs_, progress_path());
  return exists.has_value() && *exists;
}

void PartialFile::remove() {
  image_.reset();
  discard();
  ignore_error(fs_.unlink(path_), "a leftover file only wastes space");
}

}  // namespace sluice::backup
