// Applies manifest updates on one thread, in order, even across connections, and fetches the ordinary files
// that they list (I18, decision 0030).
#pragma once

#include "base/async.h"
#include "replication/receiver/database_feed.h"
#include "replication/receiver/file_fetcher.h"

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

  /// What this node's manifest has, for Hello.
  storage::ManifestSummary summary() const;
  /// True while this node cannot store a file, link or directory, on which a commit may depend. It must not
  /// acknowledge anything, and reaches no watermark.
  bool lacks_files() const;
  /// Grows while an update is being applied.
  std::uint64_t steps() const { return context_.replica.manifest_steps(); }

  /// A new connection's updates follow, and it answers the requests to `upstream`. nullptr: it has ended.
  void set_upstream(PeerPtr upstream);
  /// Calls `done` on the loop once the update is visible, unless the connection has ended or the task group
  /// is closed. Errc::corrupt, Errc::position, Errc::stale_epoch.
  void push(Bytes encoded, const ManifestPart& last, Epoch epoch, Done done);
  /// Errc::protocol, through `refuse` on the loop, if `data` answers no request.
  void push(const FileData& data, ByteView payload, Done refuse);
  /// Tries the failed transfers again if they are due. Calls back on the loop unless lacks_files() then.
  void retry_files(std::function<void()> if_none_lacks);
  /// Makes the visible updates durable, and calls `done` likewise.
  void sync(Done done);

 private:
  Result<void> begin(ByteView encoded, const ManifestPart& last, Epoch epoch, const Done& done);

  FeedContext& context_;
  EventLoop& loop_;
  const Accept accept_;
  std::unique_ptr<FileFetcher> fetcher_;  ///< of the connection; belongs to the thread of queue_
  ThreadPool queue_{"manifest", 1};
  ThreadPool syncs_{"manifest-sync", 1};  ///< not the disk pool, which can wait for a forwarded request
};

}  // namespace sluice::replication
