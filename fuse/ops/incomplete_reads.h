#pragma once

#include <sys/types.h>

#include <deque>
#include <string>
#include <string_view>

#include "base/mutex.h"

namespace sluice::fuse {

/// Remembers the threads that have opened a database's file while it lacked commits, and not its WAL.
///
/// `mv` to another file system copies the file and then removes it, so the mount refuses that removal. It
/// cannot refuse the open instead, because a read-only SQLite connection begins in the same way. Thread-safe.
class IncompleteReads {
 public:
  void add(pid_t thread, std::string_view database) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    if (reads_.size() == kMaxReads) reads_.pop_front();
    reads_.emplace_back(thread, database);
  }

  /// Returns false if there was no such entry.
  bool remove(pid_t thread, std::string_view database) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return std::erase_if(reads_, [&](const auto& read) {
             return read.first == thread && read.second == database;
           }) != 0;
  }

 private:
  static constexpr std::size_t kMaxReads = 16384;  ///< the mount does not learn of a thread's end

  Mutex mutex_;  ///< leaf
  std::deque<std::pair<pid_t, std::string>> reads_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
