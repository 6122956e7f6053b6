#pragma once

#include <algorithm>
#include <cstdint>
#include <string>

#include "base/clock.h"
#include "storage/types/ids.h"

namespace sluice {

/// What a replica lacks of the durable data of its upstream node.
struct Backlog {
  enum class Link { connected, broken, closed_by_replica };

  NodeId id;
  std::string url;      ///< as the replica advertises it
  std::string missing;  ///< names the data, for messages; empty if the replica has everything
  /// Grows while the replica gets further than ever before, and restarts with each connection. The unit is
  /// arbitrary.
  std::uint64_t progress = 0;
  Link link = Link::connected;

  bool is_empty() const { return missing.empty(); }
  bool is_connected() const { return link == Link::connected; }
  /// True if the replica was stopped on purpose, and is not expected back soon.
  bool has_left() const { return link == Link::closed_by_replica; }
};

/// The pause before the next look at the backlogs, after waiting for `waited`. Most transfers end within
/// milliseconds, but each look visits every database.
inline Duration backlog_poll_interval(Duration waited) {
  return std::clamp<Duration>(waited / 4, std::chrono::milliseconds(1), std::chrono::milliseconds(100));
}

}  // namespace sluice
