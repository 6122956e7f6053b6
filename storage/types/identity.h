// An identity (docs/internals/identity.md) shares its lowest bits with the checksum of the content that it
// began with. Any copy of a database, such as a backup, can therefore tell whether a transaction has
// followed.
#pragma once

#include "storage/types/ids.h"

namespace sluice::storage {

inline constexpr std::uint32_t kFirstChecksumMask = 0xfff;

/// `random` supplies the other bits. The result is never 0.
constexpr DatabaseId make_identity(std::uint64_t random, Checksum first) {
  const std::uint64_t upper = random % (kMaxDatabaseId / (kFirstChecksumMask + 1)) + 1;
  return DatabaseId(
      static_cast<std::uint32_t>(upper * (kFirstChecksumMask + 1) + (first.value() & kFirstChecksumMask)));
}

/// True if no transaction has changed the database since it was copied in. It is also true for one in 4,096
/// other states, so use it only to word a report.
constexpr bool has_first_content(DatabaseId identity, Checksum checksum) {
  return ((identity.value() ^ checksum.value()) & kFirstChecksumMask) == 0;
}

}  // namespace sluice::storage
