#pragma once

#include <atomic>
#include <memory>

#include "base/thread_pool.h"
#include "storage/capture/cipher_page_sizes.h"
#include "storage/capture/counters.h"
#include "storage/capture/external_writers.h"
#include "storage/capture/marked_databases.h"
#include "storage/mount_access.h"
#include "storage/quorum_waiter.h"
#include "storage/store.h"

namespace sluice::storage {

struct PipelineOptions {
  Epoch epoch{1};
  std::uint64_t stream_bytes = 1u << 20;  ///< larger transactions are read from the WAL twice
  std::uint64_t base_bytes = 256u << 20;  ///< a larger new database starts with a base record
  /// True if clients are already connected, as in a hot restart. The mount reports their files first.
  bool clients_connected = false;
  /// Acknowledges quorum commits, and outlives capture. If it is nullptr, no commit waits.
  QuorumWaiter* quorum = nullptr;
  /// False if only the commits that SQLite syncs wait for `quorum` (`sync-wait: response`).
  bool holds_all_commits = true;
};

/// Counts live capture pipelines, which pool tasks can keep alive after capture has stopped. Thread-safe.
class PipelineCount {
 public:
  /// Counts one pipeline until the returned token is destroyed.
  static std::shared_ptr<void> enter(const std::shared_ptr<PipelineCount>& count);
  void wait_for_zero() EXCLUDES(mutex_);

 private:
  Mutex mutex_{"PipelineCount"};
  CondVar zero_;
  std::size_t count_ GUARDED_BY(mutex_) = 0;
};

/// What a program that bypasses the mount has done to a database's files (I23).
enum class ForeignChange {
  harmless,  ///< the file has the logged content, but the kernel may cache other pages
  damaging,  ///< the connections must be fenced; CapturePipeline::stop_after_foreign_change() follows
};

/// State shared by all captured databases. It outlives them.
struct CaptureContext {
  Store& store;
  ThreadPool& pool;
  const PipelineOptions& options;
  CaptureCounters& counters;
  std::atomic<MountAccess*> access{nullptr};
  std::atomic<bool> plain{false};  ///< -shm files are read through the mount; set before `access`
  /// While unmounting, files opened through the mount are closed after each use: they would keep it busy.
  std::atomic<bool> stopping{false};
  std::atomic<bool> refuse_commits{false};  ///< see Capture::refuse_commits()
  const std::shared_ptr<PipelineCount> pipelines = std::make_shared<PipelineCount>();
  /// True while a pool task starts a write-back. Shared, because that task can outlive the context.
  std::shared_ptr<std::atomic<bool>> writing_back = std::make_shared<std::atomic<bool>>(false);
  ExternalWriters writers{};
  CipherPageSizes cipher_page_sizes{};
  MarkedDatabases marked{};
  /// Runs before each change set is logged, under its commit lock. May be empty.
  std::function<void()> publish_files{};
  /// Runs under the database's commit lock.
  std::function<void(const std::string&, ForeignChange)> on_foreign_change = [](const auto&, auto) {};

  /// True if it is known that no process has `path` open through the mount.
  bool is_closed(const std::string& path) const {
    const MountAccess* mount = access.load();
    return mount != nullptr && mount->file_use(path) == FileUse::closed;
  }
};

}  // namespace sluice::storage
