#include "storage/types/ids.h"

#include <unistd.h>

#include "base/bytes.h"
#include "base/check.h"

namespace sluice {

std::string to_hex(std::uint64_t value) {
  return fmt::format("{:016x}", value);
}

std::optional<std::uint64_t> parse_hex(std::string_view text) {
  return text.size() == 16 ? parse_integer<std::uint64_t>(text, 16) : std::nullopt;
}

std::uint64_t random_u64() {
  std::uint64_t value = 0;
  CHECK(::getentropy(&value, sizeof value) == 0);
  return value;
}

std::string random_nonce() {
  return to_hex(random_u64()) + to_hex(random_u64());
}

}  // namespace sluice
