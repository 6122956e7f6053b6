// Decodes and applies manifest updates on one thread, in order, even across connections.
#pragma once

#include "base/async.h"
#include "replication/receiver/database_feed.h"

namespace sluice::replication {

/// Thread-safe. Must outlive the tasks that FeedContext::tasks counts.
class ManifestFeed {
 public:
  enum class Accept {
    all,    ///< from the primary, whose manifest is authoritative
    newer,  ///< from another member during an election
  };
  using Done = std::function<void(const Result<void>&)>;

  ManifestFeed(FeedContext& context, EventLoop& loop, Accept accept)
      : context_(context), loop_(loop), accept_(accept) {}

  /// Calls `done` on the loop once the update is visible, unless the task group is closed. Errc::corrupt,
  /// Errc::stale_epoch.
  void push(Bytes encoded, Epoch epoch, Done done);
  /// Makes the visible updates durable, and calls `done` likewise.
  void sync(Done done);

 private:
  Result<void> apply(ByteView encoded, Epoch epoch);

  FeedContext& context_;
  EventLoop& loop_;
  const Accept accept_;
  ThreadPool queue_{"manifest", 1};
  ThreadPool syncs_{"manifest-sync", 1};  ///< not the disk pool, which can wait for a forwarded request
};

}  // namespace sluice::replication
