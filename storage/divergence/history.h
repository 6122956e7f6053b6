// The sender's description of its history of a database. The receiver uses it to find the point after which
// its own transactions have diverged (I8).
#pragma once

#include <optional>
#include <vector>

#include "storage/database.h"

namespace sluice::storage {

struct History {
  Epoch primary_epoch;  ///< 0 if unknown
  NodeId primary;
  std::optional<Pos> from;           ///< where the stream resumes; nullopt if a snapshot comes first
  Pos newest;                        ///< of the primary, when the stream began
  std::vector<Pos> history_samples;  ///< ascending; see history_samples()
};

/// Samples the positions of `database` up to `upto`, ascending: all recent ones, older ones at doubling
/// distances, and recent epoch boundaries. Reads the log.
std::vector<Pos> history_samples(const Database& database, Txid upto);

/// Returns the highest sample that is also in the history of `database`.
std::optional<Pos> common_ancestor(const Database& database, const std::vector<Pos>& history_samples);

}  // namespace sluice::storage
