#pragma once

#include "storage/log/segment_set.h"

namespace sluice::storage {

/// Syncs a log with one fdatasync at a time. Thread-safe. ChangeLog documents the public methods.
class ChangeLogSyncer {
 public:
  ChangeLogSyncer(SegmentSet& set, LatencyHistogram* latency) : set_(set), latency_(latency) {}

  Result<void> flush();
  Result<Txid> sync(std::optional<Txid> content);
  void note_durable(Txid upto);

 private:
  void forget_cached(File& file, std::uint64_t durable_end);
  void note_failed_sync();

  SegmentSet& set_;
  LatencyHistogram* const latency_;  ///< may be nullptr
  bool syncing_ GUARDED_BY(set_.mutex) = false;
  // The file prefix that was evicted from the page cache. Only the thread that set `syncing_` uses these.
  std::string evicted_path_;
  std::uint64_t evicted_end_ = 0;
};

}  // namespace sluice::storage
