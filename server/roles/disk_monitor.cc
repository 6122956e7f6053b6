#include "server/roles/disk_monitor.h"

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

Result<void> DiskMonitor::write_block() {
  static constexpr std::array<Bytes::value_type, 4096> kBlock{};
  if (file_ == nullptr) {
    const std::string path = store_.tmp_dir() + "/disk-probe";
    TRY_ASSIGN(file_, store_.fs().open(path, {.write = true, .create = true}));
    TRY(unlink_if_exists(store_.fs(), path));
  }
  TRY(file_->write_at(0, kBlock));
  return file_->sync_data();
}

}  // namespace sluice::server
