#pragma once

#include "storage/capture/capture_pipeline.h"
#include "storage/capture/coalescer.h"

namespace sluice::storage {

/// Runs the background captures, syncs and log maintenance of one database, and paces retries. Thread-safe.
class CaptureScheduler : public std::enable_shared_from_this<CaptureScheduler> {
 public:
  CaptureScheduler(CaptureContext& context, std::shared_ptr<CapturePipeline> pipeline)
      : context_(context), pipeline_(std::move(pipeline)) {}

  /// Captures the committed transactions and makes them durable. Pool threads only. `may_open` must be false
  /// inside a request that holds a directory lock in the kernel, which an open through the mount may need.
  Result<void> capture_and_sync(bool may_open = true);
  /// Schedules a capture and a sync on the pool, and coalesces requests. Each uses at most one thread.
  void schedule();
  /// After an error, pauses schedule() briefly and logs the error unless it is a repeat.
  void note_outcome(const Result<void>& outcome) EXCLUDES(mutex_);

 private:
  /// Returns true if sync() is needed.
  Result<bool> capture(bool may_open);
  Result<void> sync();
  void capture_round();
  void sync_round();
  void post(Coalescer& task, void (CaptureScheduler::*round)());

  CaptureContext& context_;
  const std::shared_ptr<CapturePipeline> pipeline_;
  Coalescer capture_requests_;
  Coalescer sync_requests_;
  std::atomic<MonotonicTime> retry_at_{};
  Mutex mutex_{"CaptureScheduler"};
  std::uint64_t syncs_ GUARDED_BY(mutex_) = 0;
  std::uint64_t maintained_log_bytes_ GUARDED_BY(mutex_) = 0;
  std::string last_error_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
