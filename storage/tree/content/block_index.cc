#include "storage/tree/content/block_index.h"

#include <set>

#include "base/check.h"

namespace sluice::storage {
namespace {

/// Enough for the groups of 16 GiB.
constexpr std::size_t kMaxIndexBytes = 16u << 20;
constexpr std::size_t kEntryOverheadBytes = 200;

/// Replaces the digests of the blocks that `range` touches. The range lies within one group.
Result<void> hash_blocks(const Content& content, ByteRange range, BlockDigests& blocks) {
  const std::uint64_t first = range.begin / kBlockBytes;
  const std::uint64_t end = (range.end + kBlockBytes - 1) / kBlockBytes;
  Hasher hasher;
  TRY(content.read_data({first * kBlockBytes, end * kBlockBytes},
                        [&](std::uint64_t offset, ByteView piece) -> Result<void> {
                          hasher.update(offset, piece);
                          return {};
                        }));
  const BlockDigests found = hasher.finish_group();
  for (std::uint64_t block = first; block < end; ++block)
    blocks.set(block % kGroupBlocks, found.at(block % kGroupBlocks));
  return {};
}

/// Adds the groups in which `range` may have data. A hole of any size takes one step.
Result<void> add_groups_with_data(const Content& content, ByteRange range, std::set<std::uint64_t>& groups) {
  while (!range.empty()) {
    std::optional<std::uint64_t> data;
    if (range.size() <= kGroupBytes) data = range.begin;
    const Result<void> searched =
        data ? Result<void>() : content.read_data(range, [&data](std::uint64_t offset, ByteView) {
          data = offset;
          return Result<void>(make_error(Errc::cancelled, "the first piece is enough"));
        });
    if (!data) return searched;
    groups.insert(*data / kGroupBytes);
    range.begin = (*data / kGroupBytes + 1) * kGroupBytes;
  }
  return {};
}

/// The first group from `index` on that may have data, or group_count().
std::uint64_t next_group(const FileVersion& version, std::uint64_t index) {
  if (version.groups == nullptr) return index;
  const auto next = version.groups->lower_bound(index);
  return next != version.groups->end() ? next->first : version.group_count();
}

}  // namespace

std::vector<ByteRange> differing_blocks(std::uint64_t index, const BlockDigests& blocks,
                                        const BlockDigests& base, std::uint64_t size) {
  ByteRanges ranges;
  for (std::size_t block = 0; block < std::max(blocks.digests.size(), base.digests.size()); ++block) {
    const std::uint64_t offset = index * kGroupBytes + block * kBlockBytes;
    if (blocks.at(block) != base.at(block)) ranges.add({offset, offset + kBlockBytes});
  }
  return ranges.within({0, size});
}

std::vector<std::uint64_t> differing_groups(const FileVersion& version, const FileVersion& base) {
  std::set<std::uint64_t> with_data{0};
  for (const FileVersion* one : {&version, &base})
    if (one->groups != nullptr)
      for (const auto& [index, digest] : *one->groups) with_data.insert(index);
  std::vector<std::uint64_t> differing;
  for (const std::uint64_t index : with_data)
    if (index < version.group_count() && version.group_key(index) != base.group_key(index))
      differing.push_back(index);
  return differing;
}

bool begins_with(const ContentPtr& content, const FileVersion& version) {
  if (content == nullptr || content->size() < version.size) return false;
  const Result<Digest> digest =
      hash_content(*content, version.size, [](std::size_t) { return Result<void>(); });
  return digest.has_value() && *digest == version.digest;
}

Result<Digest> hash_content(const Content& content, std::uint64_t size,
                            FunctionRef<Result<void>(std::size_t)> on_piece) {
  Hasher hasher;
  TRY(content.read_data({0, size}, [&](std::uint64_t offset, ByteView piece) {
    hasher.update(offset, piece);
    return on_piece(piece.size());
  }));
  return hasher.finish(size);
}

Result<BlockDigests> BlockIndex::blocks_of(const Revision& file, std::uint64_t index) {
  const Digest key = file.version.group_key(index);
  if (key == Digest{}) return BlockDigests();
  {
    MutexLock lock(mutex_);
    if (const auto known = by_key_.find(key); known != by_key_.end()) {
      entries_.splice(entries_.begin(), entries_, known->second);
      return known->second->second;
    }
  }
  if (file.content == nullptr) return make_error(Errc::not_found, "this node lacks the content");
  BlockDigests blocks;
  TRY(hash_blocks(*file.content, group_range(index, file.version.size), blocks));
  if (!is_group_of(file.version, index, blocks)) return digest_mismatch();
  remember(file.version, index, blocks);
  return blocks;
}

void BlockIndex::remember(const FileVersion& version, std::uint64_t index, BlockDigests blocks) {
  if (version.size <= kBlockBytes) return;  // any change of such a file hashes all of it
  const auto cost = [](const BlockDigests& one) { return one.bytes().size() + kEntryOverheadBytes; };
  const Digest key = version.group_key(index);
  MutexLock lock(mutex_);
  if (by_key_.contains(key)) return;
  bytes_ += cost(blocks);
  by_key_[key] = entries_.emplace(entries_.begin(), key, std::move(blocks));
  for (; bytes_ > kMaxIndexBytes; entries_.pop_back()) {
    bytes_ -= cost(entries_.back().second);
    by_key_.erase(entries_.back().first);
  }
}

Result<BlockDigests> BlockIndex::rehash(const Content& content, std::uint64_t index, const Revision& base,
                                        const ByteRanges& changed, bool& is_base_damaged) {
  const ByteRange group = group_range(index, kEndOfFile);
  const ByteRange former = group_range(index, base.version.size);
  std::vector<ByteRange> ranges = changed.within(group);
  BlockDigests blocks;
  if (const auto [part, is_changed] = changed.first_part(former);
      !former.empty() && !(is_changed && part == former)) {
    Result<BlockDigests> known = blocks_of(base, index);
    if (known.has_value()) blocks = std::move(*known);
    if (known.has_error()) ranges = {group};
    is_base_damaged |= known.has_error() && known.error().code == Errc::corrupt;
  }
  for (const ByteRange& range : ranges) TRY(hash_blocks(content, range, blocks));
  return blocks;
}

Result<void> BlockIndex::hash(FileVersion& version, const Content& content, const Revision& base,
                              ByteRanges changed, bool& is_base_damaged) {
  CHECK(version.size == content.size());
  changed.add({std::min(version.size, base.version.size), std::max(version.size, base.version.size)});
  GroupDigests groups = base.version.groups != nullptr ? *base.version.groups : GroupDigests();
  std::set<std::uint64_t> touched;
  if (base.version.groups == nullptr) touched.insert(0);  // the version has no digest of its only group
  for (const ByteRange& range : changed.within({0, version.group_count() * kGroupBytes})) {
    for (auto it = groups.lower_bound(range.begin / kGroupBytes);
         it != groups.end() && it->first * kGroupBytes < range.end; ++it)
      touched.insert(it->first);
    TRY(add_groups_with_data(content, range, touched));
  }
  std::map<std::uint64_t, BlockDigests> hashed;
  for (const std::uint64_t index : touched) {
    TRY_ASSIGN(BlockDigests blocks, rehash(content, index, base, changed, is_base_damaged));
    groups[index] = blocks.group_digest();
    if (!blocks.digests.empty()) hashed[index] = std::move(blocks);
  }
  set_digests(version, std::move(groups));
  for (auto& [index, blocks] : hashed) remember(version, index, std::move(blocks));
  return {};
}

Result<ByteRanges> BlockIndex::difference(const Revision& file, const Revision& base) {
  ByteRanges ranges;
  for (const std::uint64_t index : differing_groups(file.version, base.version)) {
    TRY_ASSIGN(const BlockDigests blocks, blocks_of(file, index));
    const Result<BlockDigests> former = blocks_of(base, index);
    if (former.has_error()) ranges.add(group_range(index, file.version.size));
    if (former.has_error()) continue;
    for (ByteRange range : differing_blocks(index, blocks, *former, file.version.size)) {
      // An append leaves the beginning of the base's last block alone.
      const std::uint64_t end = base.version.size;
      if (range.begin < end && end < std::min(range.end, range.begin + kBlockBytes) &&
          file.content != nullptr) {
        Bytes beginning(end - range.begin);
        TRY(file.content->read(range.begin, beginning));
        if (block_digest(beginning) == former->at(range.begin / kBlockBytes % kGroupBlocks))
          range.begin = end;
      }
      ranges.add(range);
    }
  }
  return ranges;
}

Result<void> BlockIndex::read_verified(const Revision& file, ByteRange range, DataVisitor visit) {
  CHECK(range.end <= file.version.size);
  if (file.content == nullptr) return make_error(Errc::not_found, "this node lacks the content");
  Bytes block;
  for (std::uint64_t index = next_group(file.version, range.begin / kGroupBytes);
       index * kGroupBytes < range.end; index = next_group(file.version, index + 1)) {
    TRY_ASSIGN(const BlockDigests blocks, blocks_of(file, index));
    const ByteRange part =
        range.within({index * kGroupBytes, index * kGroupBytes + blocks.digests.size() * kBlockBytes});
    for (std::uint64_t offset = part.begin - part.begin % kBlockBytes; !part.empty() && offset < part.end;
         offset += kBlockBytes) {
      const Digest expected = blocks.at(offset / kBlockBytes % kGroupBlocks);
      if (expected == Digest{}) continue;
      block.resize(std::min(kBlockBytes, file.version.size - offset));
      TRY(file.content->read(offset, block));
      if (block_digest(block) != expected) return digest_mismatch();
      const ByteRange wanted = part.within({offset, offset + block.size()});
      TRY(visit(wanted.begin, ByteView(block).subspan(wanted.begin - offset, wanted.size())));
    }
  }
  return {};
}

}  // namespace sluice::storage
