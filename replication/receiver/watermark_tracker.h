#pragma once

#include <deque>
#include <map>
#include <optional>
#include <string>
#include <unordered_map>

#include "replication/wire/frames.h"

namespace sluice::replication {

/// Determines when a replica has reached the watermarks that one connection announces. Not thread-safe.
class WatermarkTracker {
 public:
  /// Returns false if the pending watermarks take too much memory. The tracker is then unusable.
  bool announce(const WatermarkFrame& frame);
  /// Readers see `database` at `txid` of the upstream node's history.
  void applied(const std::string& database, Txid txid) { applied_[database] = txid; }
  /// The upstream node no longer has `database`.
  void removed(const std::string& database);
  /// Returns the latest watermark that has been reached since the last call, if any.
  std::optional<Watermark> take_reached();

 private:
  struct Pending {
    std::optional<Watermark> watermark;  ///< nullopt until the last frame of the announcement
    std::map<std::string, Txid> needed;  ///< in addition to the TXIDs of earlier entries
  };

  void forget(Pending& pending, const std::string& database);

  std::deque<Pending> pending_;
  std::size_t pending_bytes_ = 0;
  std::unordered_map<std::string, Txid> applied_;
};

}  // namespace sluice::replication
