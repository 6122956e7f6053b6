#include "storage/capture/overwritten_pages.h"

#include <openssl/sha.h>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

// 64 bits do not resist a search for collisions, unless a secret decides which bits they are. Never 0.
std::uint64_t secret_digest(ByteView content) {
  static const std::uint64_t secret = random_u64();
  std::array<unsigned char, SHA256_DIGEST_LENGTH> digest{};
  CHECK(SHA256(reinterpret_cast<const unsigned char*>(content.data()), content.size(), digest.data()));
  return ltx::hash64(std::as_bytes(std::span(digest)), secret) | 1;
}

}  // namespace

std::uint64_t OverwrittenPages::find(Pgno pgno) const {
  const auto group = groups_.find(pgno.value() / kGroupPages);
  return group != groups_.end() ? group->second[pgno.value() % kGroupPages] : 0;
}

void OverwrittenPages::add(Pgno pgno, ByteView content) {
  groups_[pgno.value() / kGroupPages][pgno.value() % kGroupPages] = secret_digest(content);
}

bool OverwrittenPages::differs(Pgno pgno, ByteView content) const {
  const std::uint64_t known = find(pgno);
  return known != 0 && known != secret_digest(content);
}

}  // namespace sluice::storage
