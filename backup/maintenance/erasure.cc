#include "backup/maintenance/erasure.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <sstream>

#include "backup/store/store_errors.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::uint64_t kErasureReadBytes = 8u << 20;

/// For each pack with unused bytes, the number of used ones. A use can only end, so an equal number means
/// that the same bytes are used.
using UsedBytes = std::map<std::string, std::uint64_t>;

std::string erased_key() {
  return kInternalDirectory + "erased";
}

/// A missing or damaged record only repeats the work.
Result<UsedBytes> read_erased(ObjectStore& store) {
  TRY_ASSIGN(const std::optional<Bytes> record, if_intact(store.get(erased_key())));
  std::istringstream lines(record ? std::string(as_text(*record)) : "");
  UsedBytes erased;
  for (std::pair<std::string, std::uint64_t> line; lines >> line.first >> line.second;) erased.insert(line);
  return erased;
}

std::uint64_t content_bytes(const PackId& pack, std::uint64_t size) {
  return size - std::min<std::uint64_t>(size, pack.has_crc() ? sizeof(std::uint64_t) : 0);
}

UsedBytes find_partly_used(const std::map<PackId, std::uint64_t>& packs, const PackUse& used) {
  UsedBytes partly_used;
  for (const auto& [pack, size] : packs) {
    if (!used.contains(pack)) continue;
    std::uint64_t bytes = 0;
    for (const storage::ByteRange& range : used.of(pack).all()) bytes += range.size();
    if (bytes < content_bytes(pack, size)) partly_used[pack.key()] = bytes;
  }
  return partly_used;
}

/// Errc::corrupt if the pack is damaged, which a new CRC must not hide.
Result<void> replace_pack(ObjectStore& store, const PackId& pack, std::uint64_t size,
                          const storage::ByteRanges& used, std::int64_t now_ms) {
  const std::uint64_t end = content_bytes(pack, size);
  TRY_ASSIGN(const auto writer, store.create(pack.key(), now_ms, IfExists::replace));
  std::uint64_t old_crc = 0;
  std::uint64_t new_crc = 0;
  Bytes buffer;
  for (std::uint64_t at = 0; at < end; at += buffer.size()) {
    buffer.resize(std::min(kErasureReadBytes, end - at));
    TRY(store.read(pack.key(), at, buffer));
    old_crc = ltx::crc64(buffer, old_crc);
    for (storage::ByteRange rest{at, at + buffer.size()}; !rest.empty();) {
      const auto [part, is_used] = used.first_part(rest);
      if (!is_used) std::ranges::fill(ByteSpan(buffer).subspan(part.begin - at, part.size()), std::byte{});
      rest.begin = part.end;
    }
    new_crc = ltx::crc64(buffer, new_crc);
    TRY(writer->write(buffer));
  }
  if (pack.has_crc()) {
    std::array<std::byte, sizeof new_crc> crc{};
    TRY(store.read(pack.key(), end, crc));
    if (load_be<std::uint64_t>(crc.data()) != old_crc) return make_error(Errc::corrupt, "its CRC is wrong");
    store_be(crc.data(), new_crc);
    TRY(writer->write(crc));
  }
  return writer->finish();
}

}  // namespace

void PackUse::add(const Extents& extents) {
  for (const Extent& extent : extents)
    ranges_[extent.pack].add({extent.offset, extent.offset + extent.length});
}

void PackUse::add(const Contents& contents) {
  for (const auto& [digest, extents] : contents) add(extents);
}

Result<void> erase_unused_bytes(ObjectStore& store, const std::map<PackId, std::uint64_t>& packs,
                                PackUse used, const std::set<std::uint64_t>& versions, std::int64_t now_ms) {
  const UsedBytes candidates = find_partly_used(packs, used);
  if (candidates.empty()) return {};
  TRY_ASSIGN(const UsedBytes erased, read_erased(store));
  if (std::ranges::includes(erased, candidates)) return {};

  std::set<std::uint64_t> unread = versions;
  TRY(visit_tree_versions(store, versions, [&](const Tree& state) {
    unread.erase(state.identity().value());
    for (const storage::Digest& digest : *state.added)
      if (const auto content = state.contents.find(digest); content != state.contents.end())
        used.add(content->second);
    return Result<void>();
  }));
  if (!unread.empty()) return {};

  std::string record;
  const UsedBytes partly_used = find_partly_used(packs, used);
  for (const auto& [pack, size] : packs) {
    const auto now = partly_used.find(pack.key());
    if (now == partly_used.end() || !candidates.contains(pack.key())) continue;
    if (const auto before = erased.find(pack.key()); before == erased.end() || *before != *now) {
      const Result<void> replaced = replace_pack(store, pack, size, used.of(pack), now_ms);
      if (replaced.has_error() && is_object_damage(replaced.error())) continue;  // for the verification
      TRY(replaced);
    }
    record += fmt::format("{} {}\n", now->first, now->second);
  }
  return record.empty() ? Result<void>()
                        : store.put(erased_key(), as_bytes(record), now_ms, IfExists::replace);
}

}  // namespace sluice::backup
