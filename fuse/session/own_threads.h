// Tracks the node's threads that are accessing its own mount. Every FUSE request carries the caller's thread
// id, so a handler can distinguish the node from its clients.
#pragma once

#include <sys/types.h>
#include <unistd.h>

#include <csignal>
#include <map>
#include <string>

#include "base/mutex.h"

namespace sluice::fuse {

/// Thread-safe.
class OwnThreads {
 public:
  /// True for every thread of the node, also for one that acts with a client's rights.
  static bool is_in_this_process(pid_t thread_id) { return ::tgkill(::getpid(), thread_id, 0) == 0; }
  bool contains(pid_t thread_id) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return paths_.contains(thread_id);
  }
  /// The path that the thread's scope names; empty if there is none.
  std::string path_of(pid_t thread_id) const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    const auto it = paths_.find(thread_id);
    return it == paths_.end() ? std::string() : it->second;
  }

  /// Marks the calling thread for the lifetime of the scope. Scopes must not nest. `path`: see OwnDirectory.
  class Scope {
   public:
    explicit Scope(OwnThreads& threads, std::string path = {}) : threads_(threads), id_(::gettid()) {
      MutexLock lock(threads_.mutex_);
      threads_.paths_.emplace(id_, std::move(path));
    }
    ~Scope() {
      MutexLock lock(threads_.mutex_);
      threads_.paths_.erase(id_);
    }
    Scope(const Scope&) = delete;
    Scope& operator=(const Scope&) = delete;

   private:
    OwnThreads& threads_;
    const pid_t id_;
  };

 private:
  mutable Mutex mutex_{"OwnThreads"};
  std::map<pid_t, std::string> paths_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
