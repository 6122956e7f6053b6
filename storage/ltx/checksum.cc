#include "storage/ltx/checksum.h"

#include <isa-l/crc64.h>
#define XXH_INLINE_ALL
#include <xxhash.h>

#include "base/check.h"

namespace sluice::ltx {

// ISA-L inverts on entry and on exit, so 0 starts a sum and a returned value continues it.
std::uint64_t crc64(ByteView data, std::uint64_t previous) {
  if (data.empty()) return previous;
  return ::crc64_iso_refl(previous, reinterpret_cast<const unsigned char*>(data.data()), data.size());
}

std::uint64_t hash64(ByteView data, std::uint64_t seed) {
  return XXH3_64bits_withSeed(data.data(), data.size(), seed);
}

Checksum page_checksum(Pgno pgno, ByteView page) {
  return Checksum(kEmptyChecksum.value() | hash64(page, pgno.value()));
}

Checksum page_crc(Pgno pgno, ByteView page) {
  std::byte number[4];
  store_be<std::uint32_t>(number, pgno.value());
  return Checksum(kEmptyChecksum.value() | crc64(page, crc64(number)));
}

Checksum toggle(Checksum database, Checksum page) {
  CHECK(page != Checksum{});
  return Checksum(kEmptyChecksum.value() | (database.value() ^ page.value()));
}

void SnapshotCheck::add(Pgno pgno, ByteView page) {
  checksums_ = toggle(checksums_, page_checksum(pgno, page));
  crcs_ = toggle(crcs_, page_crc(pgno, page));
}

}  // namespace sluice::ltx
