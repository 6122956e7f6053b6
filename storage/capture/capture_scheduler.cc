#include "storage/capture/capture_scheduler.h"

#include "base/log.h"

namespace sluice::storage {

Result<void> CaptureScheduler::capture_and_sync(bool may_open) {
  const Result<bool> unsynced = capture(may_open);
  Result<void> outcome = unsynced.has_error() ? unsynced.error() : *unsynced ? sync() : Result<void>();
  note_outcome(outcome);
  return outcome;
}

void CaptureScheduler::schedule() {
  context_.marked.mark(pipeline_->name());
  if (monotonic_now() < retry_at_.load(std::memory_order_relaxed)) return;
  if (capture_requests_.request()) post(capture_requests_, &CaptureScheduler::capture_round);
}

void CaptureScheduler::post(Coalescer& task, void (CaptureScheduler::*round)()) {
  if (!context_.pool.post([self = shared_from_this(), round] { (self.get()->*round)(); })) task.cancel();
}

// While one thread waits for the disk, the next one captures. A third would only wait too.
void CaptureScheduler::capture_round() {
  capture_requests_.begin();
  const Result<bool> unsynced = capture(true);
  if (unsynced.has_error()) note_outcome(unsynced.error());
  if (capture_requests_.end()) post(capture_requests_, &CaptureScheduler::capture_round);
  if (unsynced.has_error()) return;
  if (!*unsynced) {
    note_outcome({});
  } else if (sync_requests_.request()) {
    sync_round();
  }
}

void CaptureScheduler::sync_round() {
  sync_requests_.begin();
  note_outcome(sync());
  if (sync_requests_.end()) post(sync_requests_, &CaptureScheduler::sync_round);
}

Result<bool> CaptureScheduler::capture(bool may_open) {
  if (may_open) pipeline_->open_index();
  return pipeline_->capture_committed();
}

Result<void> CaptureScheduler::sync() {
  constexpr unsigned kMaintainEvery = 256;  // syncs; the next start rereads the log since the last checkpoint
  const StoreOptions& options = context_.store.options();
  TRY(pipeline_->make_durable());
  {
    const std::uint64_t bytes = pipeline_->database().log().size_bytes();
    MutexLock lock(mutex_);
    const bool grown = bytes - maintained_log_bytes_ >= options.database.checkpoint_bytes;
    if (++syncs_ % kMaintainEvery != 0 && !grown) return {};
    maintained_log_bytes_ = bytes;
  }
  return pipeline_->database().maintain(options.retention, Database::Checkpoint::if_due);
}

void CaptureScheduler::note_outcome(const Result<void>& outcome) {
  constexpr auto kRetryPause = std::chrono::milliseconds(200);
  if (outcome.has_error() && outcome.error().code == Errc::busy) return;
  pipeline_->database().note_attempt(outcome);  // logs Errc::no_space
  std::string message;
  if (outcome.has_error()) {
    retry_at_.store(monotonic_now() + kRetryPause, std::memory_order_relaxed);
    if (outcome.error().code != Errc::no_space) message = outcome.error().message;
  }
  MutexLock lock(mutex_);
  if (message == last_error_) return;
  last_error_ = message;
  if (!message.empty()) LOG_WARN("{}: {}", pipeline_->name(), message);
}

}  // namespace sluice::storage
