// Checksums of pages, databases and LTX files. Files use CRC-64/ISO (reflected polynomial 0xD800000000000000,
// all-ones in and out) by ISA-L. Source: LTX specification; check value of "123456789" is b90956c775a41001.
#pragma once

#include "base/bytes.h"
#include "storage/types/ids.h"

namespace sluice::ltx {

/// CRC-64/ISO of `data`. `previous` is the result for the bytes that precede it.
std::uint64_t crc64(ByteView data, std::uint64_t previous = 0);

/// Running CRC-64/ISO. Value type; not thread-safe.
class Crc64 {
 public:
  /// Continues from the value() of the preceding bytes.
  explicit Crc64(std::uint64_t previous) : crc_(previous) {}
  Crc64() = default;
  void update(ByteView data) { crc_ = crc64(data, crc_); }
  std::uint64_t value() const { return crc_; }

 private:
  std::uint64_t crc_ = 0;
};

/// XXH3-64. Use it wherever equal values stand for equal data. A CRC only detects damage.
std::uint64_t hash64(ByteView data, std::uint64_t seed = 0);

/// Checksum of one page: bit 63 | hash64() of the content, with the page number as the seed. Sluice takes
/// equal checksums for equal content (I3), so this must not be a CRC (docs/internals/capture.md).
Checksum page_checksum(Pgno pgno, ByteView page);

/// The page checksum of LiteFS and of the LTX library: bit 63 | CRC-64(big-endian page number ‖ content). Use
/// it only to check their files.
Checksum page_crc(Pgno pgno, ByteView page);

/// The rolling database checksum with page checksum `page` XORed in or out (the operation is its own
/// inverse); bit 63 stays set. `page` == Checksum{} (unknown) is a caller's bug.
Checksum toggle(Checksum database, Checksum page);

/// Checks the pages of a snapshot against its post-apply checksum. Value type; not thread-safe.
class SnapshotCheck {
 public:
  void add(Pgno pgno, ByteView page);
  /// An LTX file does not say whether its writer used page_checksum() or page_crc(), so either sum matches.
  bool matches(Checksum post_apply) const { return post_apply == checksums_ || post_apply == crcs_; }

 private:
  Checksum checksums_ = kEmptyChecksum;
  Checksum crcs_ = kEmptyChecksum;
};

}  // namespace sluice::ltx
