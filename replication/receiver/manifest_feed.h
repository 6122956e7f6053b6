// Decodes and applies manifest updates on one thread, in order, even across connections.
#pragma once

#include <atomic>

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

  /// Calls `done` on the loop once the update is visible, unless the task group is closed. A sync follows in
  /// the background. Errc::corrupt, Errc::stale_epoch.
  void push(Bytes encoded, Epoch epoch, Done done);

 private:
  Result<void> apply(ByteView encoded, Epoch epoch);
  void sync_later(storage::ManifestFile& file);

  FeedContext& context_;
  EventLoop& loop_;
  const Accept accept_;
  std::atomic<unsigned> unsynced_{0};  ///< updates; a sync task runs while there are any
  ThreadPool queue_{"manifest", 1};
};

}  // namespace sluice::replication
