// Decrypts arbitrary bytes, and then an encryption of those bytes that they have changed. Only the unchanged
// object may be accepted.
#include <algorithm>

#include "backup/store/cipher.h"
#include "base/check.h"

using namespace sluice;
using backup::Cipher;

namespace {

std::optional<Bytes> decrypt(Bytes object) {
  const auto cipher = Cipher::parse({backup::Key()}, object, "root/d/a", "a");
  if (cipher.has_error()) return std::nullopt;
  const ByteSpan sealed = ByteSpan(object).subspan(Cipher::kHeaderBytes);
  const auto size = cipher->open(0, sealed);
  if (size.has_error() || *size != Cipher::content_size(object.size())) return std::nullopt;
  return Bytes(sealed.begin(), sealed.begin() + static_cast<std::ptrdiff_t>(*size));
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  const ByteView input(reinterpret_cast<const std::byte*>(data), size);
  CHECK(!decrypt({input.begin(), input.end()}));
  if (size < 4) return 0;

  Bytes content(load_le<std::uint16_t>(input.data()));
  std::copy_n(input.begin(), std::min(size, content.size()), content.begin());
  const Cipher cipher(backup::Key(), "d/a");
  Bytes object(cipher.header().begin(), cipher.header().end());
  for (std::size_t at = 0; at <= content.size(); at += Cipher::kChunkBytes)
    cipher.seal(at / Cipher::kChunkBytes,
                ByteView(content).subspan(at, std::min(content.size() - at, Cipher::kChunkBytes)), object);
  CHECK(decrypt(object) == content);

  const Bytes intact = object;
  const std::size_t at = load_le<std::uint16_t>(input.data() + 2) % object.size();
  object.resize(size % 2 == 0 ? object.size() : at + size - 4);
  for (std::size_t i = 4; i < size && at + i - 4 < object.size(); ++i) object[at + i - 4] ^= input[i];
  CHECK(object == intact || !decrypt(object));
  return 0;
}
