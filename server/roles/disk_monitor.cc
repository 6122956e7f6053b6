#include "server/roles/disk_monitor.h"

#include <sys/statvfs.h>

#include <algorithm>
#include <array>

#include "base/log.h"
#include "base/os.h"
#include "server/roles/role_change.h"

namespace sluice::server {

using cluster::DiskHealth;

DiskMonitor::DiskMonitor(cluster::Tasks& tasks, const storage::Store& store)
    : tasks_(tasks), store_(store), thread_(tasks.start("disk-monitor", [this] { run(); })) {}

DiskMonitor::~DiskMonitor() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  wakeup_->notify();
  thread_.reset();
}

DiskHealth DiskMonitor::health() const {
  MutexLock lock(mutex_);
  if (!probing_since_ || tasks_.clock().now() - *probing_since_ < kHangLimit) return health_;
  return {DiskHealth::State::broken, fmt::format("the disk of {} has not completed a write for {} s",
                                                 store_.data_dir(), kHangLimit.count())};
}

void DiskMonitor::run() {
  constexpr auto kInterval = std::chrono::seconds(1);
  for (;;) {
    {
      MutexLock lock(mutex_);
      if (stopping_) return;
      probing_since_ = tasks_.clock().now();
    }
    DiskHealth found = probe();
    if (found.state == DiskHealth::State::healthy) keep_reserve();
    {
      MutexLock lock(mutex_);
      health_ = std::move(found);
      probing_since_.reset();
    }
    wakeup_->wait_until(tasks_.clock().now() + kInterval);
  }
}

DiskHealth DiskMonitor::probe() {
  const Result<void> written = write_block();
  if (written.has_error()) file_ = nullptr;
  if (written.has_error() && written.error().code != Errc::no_space)
    return {DiskHealth::State::broken,
            fmt::format("the disk of {} has failed: {}", store_.data_dir(), written.error().message)};
  if (written.has_error() || !has_space(store_.data_dir()))
    return {DiskHealth::State::full, store_.data_dir() + " is full"};
  return {};
}

Result<std::shared_ptr<File>> DiskMonitor::open_unlinked() const {
  const std::string path = store_.tmp_dir() + "/disk-probe";
  TRY_ASSIGN(std::shared_ptr<File> file, store_.fs().open(path, {.write = true, .create = true}));
  TRY(unlink_if_exists(store_.fs(), path));
  return file;
}

void DiskMonitor::keep_reserve() {
  constexpr std::uint64_t kMaxBytes = 32u << 20;  // several WALs of SQLite's default size
  if (MutexLock lock(mutex_); reserve_ != nullptr) return;
  struct statvfs disk{};
  if (::statvfs(store_.data_dir().c_str(), &disk) != 0) return;
  const std::uint64_t bytes = std::min<std::uint64_t>(kMaxBytes, disk.f_blocks * disk.f_frsize / 50);
  if (disk.f_bavail * disk.f_frsize < 4 * bytes) return;
  auto file = open_unlinked();
  if (file.has_error() || allocate((*file)->fd(), 0, bytes, (*file)->path()).has_error()) return;
  MutexLock lock(mutex_);
  reserve_ = std::move(*file);
}

void DiskMonitor::release_reserve() {
  std::shared_ptr<File> released;  // closes without the mutex, because the disk may hang
  MutexLock lock(mutex_);
  released.swap(reserve_);
}

Result<void> DiskMonitor::write_block() {
  static constexpr std::array<Bytes::value_type, 4096> kBlock{};
  if (file_ == nullptr) {
    TRY_ASSIGN(file_, open_unlinked());
  }
  TRY(file_->write_at(0, kBlock));
  return file_->sync_data();
}

}  // namespace sluice::server
