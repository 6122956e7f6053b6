#pragma once

#include <sys/types.h>

#include <deque>
#include <string>
#include <string_view>

#include "base/mutex.h"

namespace sluice::fuse {

/// Remembers the processes that have opened a database's file while it lacked commits, and have not opened
/// its WAL since.
///
/// `mv` to another file system copies the file and then removes it, so the mount refuses that removal. It
/// cannot refuse the open instead, because a read-only SQLite connection begins in the same way. All clients
/// outside the mount's PID namespace count as one process. Thread-safe.
class IncompleteReads {
 public:
  /// `thread` is any thread of the process; see Request::thread_id().
  void add(pid_t thread, std::string_view database) EXCLUDES(mutex_);
  /// Returns false if there was no such entry.
  bool remove(pid_t thread, std::string_view database) EXCLUDES(mutex_);

 private:
  struct Read {
    pid_t process;
    std::string database;
    bool operator==(const Read&) const = default;
  };

  Mutex mutex_;  ///< leaf
  std::deque<Read> reads_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
