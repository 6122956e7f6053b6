// What a node tells one that it is going to give a database to: through which positions its own history went.
// Where the two part is what the other has and the cluster has not (I8).
#pragma once

#include <optional>
#include <vector>

#include "storage/database.h"

namespace sluice::storage {

struct History {
  Epoch primary_epoch;  ///< of the primary that it comes from; 0: not said
  NodeId primary;
  std::optional<Pos>
      from;    ///< it goes on from this position of the receiver's; nullopt: a snapshot comes first
  Pos newest;  ///< of the primary, when the stream began
  std::vector<Pos> history_samples;    ///< ascending; see history samples()
  bool sends_history_samples = false;  ///< that there are none says something
};

inline constexpr std::size_t kMostHistorySamples = 320;

/// Positions of `database` up to `upto`, ascending: the newest ones without a gap, older ones in growing
/// steps, and those at which another epoch began to write. Reads the log.
std::vector<Pos> history_samples(const Database& database, Txid upto);

/// The highest history_sample that was a position of `database`, too.
std::optional<Pos> common_ancestor(const Database& database, const std::vector<Pos>& history_samples);

}  // namespace sluice::storage
