#include "storage/log/change_log_syncer.h"

#include "base/check.h"
#include "base/log.h"

namespace sluice::storage {

constexpr std::uint64_t kForgetStep = std::uint64_t{1} << 20;
constexpr std::uint64_t kKeepCached = 8 * kForgetStep;

Result<void> ChangeLogSyncer::flush() {
  set_.mutex.lock();
  bool failed_now = false;
  const Txid target = set_.last_txid();
  const std::uint64_t started_in = set_.generation;
  while (!set_.failed && set_.durable < target && set_.generation == started_in) {
    if (syncing_) {
      set_.synced.wait(set_.mutex);  // for another caller's fdatasync
      continue;
    }
    CHECK(set_.current != nullptr && !set_.segments.empty());
    syncing_ = true;
    const std::shared_ptr<Segment> segment = set_.segments.back();
    const std::shared_ptr<File> file = set_.current;
    const Txid upto = set_.last_txid();
    const std::uint64_t offset = segment->end;
    set_.mutex.unlock();
    auto result = [&] {
      const LatencyTimer timer(latency_);
      return file->sync_data();
    }();
    if (!result.has_error()) forget_cached(*file, offset);
    set_.mutex.lock();
    syncing_ = false;
    if (result.has_error()) {
      set_.failed = with_context("change log can no longer be trusted to reach the disk, restart the node",
                                 std::move(result).error());
      failed_now = true;
    } else if (set_.generation == started_in) {
      set_.durable = std::max(set_.durable, upto);
      if (set_.segments.back() == segment) set_.durable_offset = std::max(set_.durable_offset, offset);
    }
    set_.synced.notify_all();
  }
  const Result<void> outcome = set_.failed ? Result<void>(*set_.failed) : Result<void>();
  set_.mutex.unlock();
  if (failed_now) note_failed_sync();
  return outcome;
}

// A durable record is not yet releasable (I2). A roll-over or a page checksum checkpoint can sync the log
// before the WAL that holds the newest transactions is synced.
Result<Txid> ChangeLogSyncer::sync(std::optional<Txid> content) {
  Txid target;
  std::uint64_t started_in = 0;
  {
    MutexLock lock(set_.mutex);
    target = content ? std::min(*content, set_.last_txid()) : set_.last_txid();
    started_in = set_.generation;
  }
  TRY(flush());
  MutexLock lock(set_.mutex);
  if (set_.generation == started_in) set_.released = std::max(set_.released, target);
  CHECK(set_.released <= set_.durable && set_.durable <= set_.last_txid());  // I2
  return set_.released;
}

void ChangeLogSyncer::note_durable(Txid upto) {
  MutexLock lock(set_.mutex);
  upto = std::min(upto, set_.last_txid());
  set_.durable = std::max(set_.durable, upto);
  set_.released = std::max(set_.released, upto);
}

// Replicas read records soon after they are written. Evicting older ones leaves the cache to the databases.
void ChangeLogSyncer::forget_cached(File& file, std::uint64_t durable_end) {
  if (file.path() != evicted_path_) {
    evicted_path_ = file.path();
    evicted_end_ = 0;
  }
  if (durable_end < evicted_end_ + kForgetStep + kKeepCached) return;
  const std::uint64_t upto = (durable_end - kKeepCached) / kForgetStep * kForgetStep;
  file.forget_cached(evicted_end_, upto - evicted_end_);
  evicted_end_ = upto;
}

// After a failed writeback the kernel keeps the pages cached as clean, so the next process would consider
// them durable. The marker file needs no sync, because it only has to last as long as the page cache.
void ChangeLogSyncer::note_failed_sync() {
  const auto noted = set_.fs.open(set_.dir + "/" + kSyncFailed, {.write = true, .create = true});
  if (noted.has_error()) LOG_ERROR("change log: {}", noted.error().to_string());
}

}  // namespace sluice::storage
