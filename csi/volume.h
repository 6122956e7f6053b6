#pragma once

#include <atomic>
#include <memory>
#include <string>

#include "base/mutex.h"
#include "csi/mounter.h"

namespace sluice::csi {

/// Serves one pod's volume: gives the FUSE mount to one container at a time, and removes it when that
/// container ends. Thread-safe.
///
/// A pod may be able to block the two threads of its volume. For example, closing a connection also closes
/// the descriptors that the pod has sent, such as a lingering TCP socket. The threads then hold no lock that
/// another volume needs. stop() interrupts them, so that deleted pods cannot use up the plugin's threads.
class Volume {
 public:
  /// `listener` comes from mount_socket(). The threads keep the object alive until stop(). Ends the process
  /// if it cannot start them; the next one resumes the volumes.
  static std::shared_ptr<Volume> start(std::string path, UniqueFd listener) noexcept;
  /// When this returns, the object changes no more mounts.
  void stop() EXCLUDES(mutex_);

 private:
  Volume(std::string path, int listener)
      : path_(std::move(path)), listener_(listener), container_(fuse_container(path_)) {}

  void serve_requests();
  Result<void> answer(int connection);
  Result<FuseConnection> mount_for(const ucred& peer) EXCLUDES(mutex_);
  void watch_container();
  Result<void> unmount_if_ended() EXCLUDES(mutex_);
  /// Waits for a moment. Returns false after stop().
  bool pause() EXCLUDES(mutex_);

  const std::string path_;
  const int listener_;  ///< the thread of serve_requests() closes it after stop()
  std::atomic<bool> is_listener_closed_{false};
  Mutex mutex_{"Volume"};
  CondVar stopping_;
  bool stopped_ GUARDED_BY(mutex_) = false;
  std::string container_ GUARDED_BY(mutex_);  ///< serves the mount; empty if there is no mount
};

}  // namespace sluice::csi
