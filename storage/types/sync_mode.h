#pragma once

#include <algorithm>
#include <cstddef>

namespace sluice::storage {

/// The members, including the primary, that must have a change on disk before it succeeds.
struct SyncMode {
  unsigned copies = 1;    ///< at least this many
  bool majority = false;  ///< and a majority of the cluster's members
  bool backup = false;    ///< the backup stores take the place of the other members; `copies` is 2

  /// False for `async`. A majority waits also while the primary is the only member, because others can join.
  bool waits() const { return majority || copies > 1; }
  std::size_t copies_of(std::size_t members) const {
    return std::max<std::size_t>(copies, majority ? members / 2 + 1 : 1);
  }
  /// The mode that satisfies both.
  SyncMode operator|(SyncMode other) const {
    return {std::max(copies, other.copies), majority || other.majority, backup || other.backup};
  }
  bool operator==(const SyncMode&) const = default;
};

}  // namespace sluice::storage
