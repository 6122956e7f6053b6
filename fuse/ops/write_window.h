// Bounds the bytes of ordinary files that are written but not yet published and confirmed (decision 0045).
//
// A commit has to wait for those bytes, so the window is what can be confirmed in a short time. The write
// that finds it used up waits for that, and the time that this takes sets the next window. No safety rule
// depends on it.
#pragma once

#include <algorithm>
#include <optional>

#include "base/clock.h"
#include "base/mutex.h"

namespace sluice::fuse {

/// Thread-safe.
class WriteWindow {
 public:
  static constexpr std::uint64_t kMinBytes = 128u << 10;
  static constexpr std::uint64_t kMaxBytes = 16u << 20;
  static constexpr Duration kTarget = std::chrono::milliseconds(60);

  /// Counts a write, and returns 0 if it may go on. Otherwise the writer has to wait for the confirmation of
  /// the returned number of bytes, and then calls confirmed() or failed(). A new FileObserver::file_commits()
  /// empties the window, so that a short burst between two commits is published whole. Until it is empty
  /// again, all writes may use `windows` times its size, because a program can save its state in several
  /// files.
  std::uint64_t add(std::uint64_t bytes, std::uint64_t file_commits, std::uint64_t windows = 1)
      EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    if (std::exchange(file_commits_, file_commits) != file_commits) written_ = 0;
    windows_ = written_ == 0 ? windows : std::max(windows_, windows);
    const std::uint64_t due = written_ >= size_ * windows_ ? std::exchange(written_, 0) : 0;
    if (due != 0) windows_ = windows;
    written_ += bytes;
    return due;
  }
  void confirmed(std::uint64_t bytes, Duration elapsed) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    // Where even a few bytes take long, a smaller window would only lower the throughput.
    if (size_ == kMinBytes) fastest_ = std::min(fastest_.value_or(elapsed), elapsed);
    const double ratio = std::chrono::duration<double>(std::max(kTarget, 2 * fastest_.value_or(Duration()))) /
                         std::max(elapsed, Duration(1));
    size_ = std::clamp(static_cast<std::uint64_t>(static_cast<double>(bytes) * std::min(ratio, 2.0)),
                       kMinBytes, kMaxBytes);
  }
  /// Makes the next write wait too.
  void failed() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    written_ = size_ = kMinBytes;
    windows_ = 1;
  }

 private:
  Mutex mutex_{"WriteWindow"};
  std::uint64_t size_ GUARDED_BY(mutex_) = 2u << 20;
  std::uint64_t written_ GUARDED_BY(mutex_) = 0;
  std::uint64_t windows_ GUARDED_BY(mutex_) = 1;
  std::uint64_t file_commits_ GUARDED_BY(mutex_) = 0;
  std::optional<Duration> fastest_ GUARDED_BY(mutex_);  ///< of the confirmations with the smallest window
};

}  // namespace sluice::fuse
