// Decides which objects of a database the restore points no longer need. Does no I/O.
#pragma once

#include <cstdint>
#include <limits>
#include <vector>

#include "backup/archive/catalog.h"
#include "backup/archive/history.h"

namespace sluice::backup {

inline constexpr std::int64_t kNever = std::numeric_limits<std::int64_t>::max();

struct Expiry {
  Object object;
  std::int64_t at_ms = kNever;
};

/// The objects of level 0 whose pages level 1 has, each with the time at which to delete it or to look again.
/// The last one is never among them, because it keeps another writer from taking its TXID (I15).
std::vector<Expiry> merged_uploads(const Catalog& catalog, const Needs& needs, const Policy& policy,
                                   std::int64_t now_ms);

/// The part of a backup that is older than the continuous period.
struct Expired {
  Txid end;  ///< the last snapshot or deletion that is not within that period; 0 if there is none
  /// The TXIDs that objects of kKeptLevel have to reach, in order: those of the kept restore points, and then
  /// `end`, so that the next kept point can be a difference too. A deletion is not among them, because no
  /// point has the changes before it.
  std::vector<Txid> kept{};
  bool operator==(const Expired&) const = default;
};
Expired find_expired(const Catalog& catalog, const Needs& needs);

}  // namespace sluice::backup
