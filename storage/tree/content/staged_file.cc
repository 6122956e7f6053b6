#include "storage/tree/content/staged_file.h"

#include <fcntl.h>
#include <unistd.h>

#include "base/check.h"

namespace sluice::storage {
namespace {

/// A version loses all its bytes if the disk is too full to preserve those that are to be overwritten.
bool can_build_on(const Revision& base) {
  std::byte first{};
  return base.content != nullptr && base.version.size != 0 && has_valid_groups(base.version) &&
         base.content->read(0, {&first, 1}).has_value();
}

}  // namespace

StagedFile::StagedFile(FileTable& table, FileSystem& fs, std::string path, FileVersion version, Revision base)
    : table_(table),
      fs_(fs),
      path_(std::move(path)),
      version_(std::move(version)),
      base_(can_build_on(base) ? std::move(base) : Revision()) {}

// What an earlier transfer has left counts only where plan_group() or reuse_group() has compared it.
Result<void> StagedFile::open() {
  if (!has_valid_groups(version_)) return digest_mismatch();
  if (const int err = confined::open_regular(fs_.locate(path_), O_RDWR | O_CREAT, 0600, file_))
    return errno_error("create " + path_, err);
  TRY_ASSIGN(const std::uint64_t left_size, file_size(file_.get(), path_));
  is_resumed_ = left_size != 0;
  if (::ftruncate(file_.get(), static_cast<off_t>(version_.size)) != 0)
    return errno_error("truncate " + path_, errno);
  for (const std::uint64_t index : differing_groups(version_, base_.version)) unchecked_.insert(index);
  for (ByteRange rest{0, is_resumed_ ? version_.size : 0}; !rest.empty();) {
    const auto next = unchecked_.lower_bound(rest.begin / kGroupBytes);
    const ByteRange kept =
        next != unchecked_.end() ? group_range(*next, version_.size) : ByteRange{rest.end, rest.end};
    TRY(write_hole(file_.get(), {rest.begin, kept.begin}));
    rest.begin = kept.end;
  }
  return {};
}

Result<BlockDigests> StagedFile::hash_leftover_blocks(std::uint64_t index) {
  Hasher hasher;
  const auto hash = [&hasher](std::uint64_t offset, ByteView piece) -> Result<void> {
    hasher.update(offset, piece);
    return {};
  };
  if (is_resumed_) TRY(read_file_data(file_.get(), group_range(index, version_.size), hash));
  return hasher.finish_group();
}

Result<std::vector<ByteRange>> StagedFile::plan_group(std::uint64_t index, const BlockDigests& blocks) {
  if (!is_group_of(version_, index, blocks)) return digest_mismatch();
  const ByteRange group = group_range(index, version_.size);
  const Result<BlockDigests> former =
      table_.blocks().blocks_of(base_, index);  // fails if the base is damaged
  for (const ByteRange& range :
       former.has_value() ? differing_blocks(index, blocks, *former, version_.size) : std::vector{group})
    own_.add(range);
  TRY_ASSIGN(const BlockDigests left, hash_leftover_blocks(index));
  ByteRanges wanted;
  for (std::uint64_t offset = group.begin; offset < group.end; offset += kBlockBytes) {
    const ByteRange block = group.within({offset, offset + kBlockBytes});
    const std::size_t number = offset / kBlockBytes % kGroupBlocks;
    const bool is_own = own_.first_part(block).second;
    const Digest digest = is_own ? blocks.at(number) : Digest{};
    if (digest == left.at(number)) continue;
    if (digest == Digest{})
      TRY(write_hole(file_.get(), block));
    else
      wanted.add(block);
  }
  return wanted.all();
}

Result<void> StagedFile::clear(ByteRange range) {
  CHECK(file_ && range.end <= version_.size);
  own_.add(range);
  return is_resumed_ ? write_hole(file_.get(), range) : Result<void>();
}

bool StagedFile::reuse_group(std::uint64_t index) {
  const Result<BlockDigests> left = is_resumed_ ? hash_leftover_blocks(index) : digest_mismatch();
  if (left.has_error() || !is_group_of(version_, index, *left)) return false;
  own_.add(group_range(index, version_.size));
  unchecked_.erase(index);
  return true;
}

Result<void> StagedFile::write(std::uint64_t offset, ByteView bytes) {
  CHECK(file_ && offset + bytes.size() <= version_.size);
  TRY(write_full(file_.get(), offset, bytes, "the file"));
  own_.add({offset, offset + bytes.size()});
  for (std::uint64_t index = offset / kGroupBytes; index * kGroupBytes < offset + bytes.size(); ++index)
    unchecked_.insert(index);
  // Starting the writeback now shortens the final sync, during which commits wait.
  if (is_whole() && bytes.size() >= kContentPieceBytes / 4)
    (void)::sync_file_range(file_.get(), static_cast<off_t>(offset), static_cast<off_t>(bytes.size()),
                            SYNC_FILE_RANGE_WRITE);
  return {};
}

Result<void> StagedFile::check_group(std::uint64_t index) {
  ByteRanges changed;
  for (const ByteRange& range : own_.within(group_range(index, version_.size))) changed.add(range);
  const Content content(version_.size, fs_.locate(path_), changed, base_.content, nullptr);
  changed.add({std::min(version_.size, base_.version.size), std::max(version_.size, base_.version.size)});
  bool is_base_damaged = false;
  TRY_ASSIGN(BlockDigests blocks, table_.blocks().rehash(content, index, base_, changed, is_base_damaged));
  if (!is_group_of(version_, index, blocks)) return digest_mismatch();
  table_.blocks().remember(version_, index, std::move(blocks));
  unchecked_.erase(index);
  return {};
}

Result<void> StagedFile::check() {
  file_.reset();
  while (!unchecked_.empty()) TRY(check_group(*unchecked_.begin()));
  return {};
}

ContentPtr StagedFile::finish() {
  CHECK(!file_ && unchecked_.empty());
  const std::string moved = table_.temporary_path();
  return table_.stage(fs_.rename(path_, moved).has_value() ? moved : path_, version_.size, std::move(own_),
                      base_.content);
}

void StagedFile::discard() {
  file_.reset();
  ignore_error(fs_.unlink(path_), "a leftover file only wastes space");
}

}  // namespace sluice::storage
