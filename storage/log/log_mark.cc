#include "storage/log/log_mark.h"

#include <cstring>
#include <string_view>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

constexpr std::string_view kMagic = "SLUICMRK";
constexpr std::size_t kCrcAt = kStoredMarkSize - 8;

}  // namespace

void write_mark(const StoredMark& stored, ByteSpan out) {
  CHECK(out.size() == kStoredMarkSize);
  std::byte* const p = out.data();
  std::memcpy(p, kMagic.data(), kMagic.size());
  store_le<std::uint64_t>(p + 8, stored.sequence);
  store_le<std::uint64_t>(p + 16, stored.state);
  store_le<std::uint64_t>(p + 24, stored.boot);
  store_le<std::uint64_t>(p + 32, stored.mark.pos.txid.value());
  store_le<std::uint64_t>(p + 40, stored.mark.pos.checksum.value());
  store_le<std::uint64_t>(p + 48, stored.mark.segment.value());
  store_le<std::uint64_t>(p + 56, stored.mark.salt);
  store_le<std::uint64_t>(p + 64, stored.mark.offset);
  store_le<std::uint64_t>(p + 72, stored.mark.durable.value());
  store_le<std::uint64_t>(p + 80, stored.mark.released.value());
  store_le<std::uint64_t>(p + 88, 0);
  store_le<std::uint64_t>(p + kCrcAt, ltx::crc64(ByteView(out).first(kCrcAt)));
}

std::optional<StoredMark> parse_mark(ByteView in) {
  if (in.size() != kStoredMarkSize || as_text(in.first(kMagic.size())) != kMagic) return std::nullopt;
  const std::byte* const p = in.data();
  if (load_le<std::uint64_t>(p + kCrcAt) != ltx::crc64(in.first(kCrcAt))) return std::nullopt;
  StoredMark stored;
  stored.sequence = load_le<std::uint64_t>(p + 8);
  stored.state = load_le<std::uint64_t>(p + 16);
  stored.boot = load_le<std::uint64_t>(p + 24);
  stored.mark.pos = Pos{Txid(load_le<std::uint64_t>(p + 32)), Checksum(load_le<std::uint64_t>(p + 40))};
  stored.mark.segment = Txid(load_le<std::uint64_t>(p + 48));
  stored.mark.salt = load_le<std::uint64_t>(p + 56);
  stored.mark.offset = load_le<std::uint64_t>(p + 64);
  stored.mark.durable = Txid(load_le<std::uint64_t>(p + 72));
  stored.mark.released = Txid(load_le<std::uint64_t>(p + 80));
  return stored;
}

}  // namespace sluice::storage
