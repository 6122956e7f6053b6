#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/thread_pool.h"

namespace sluice::backup {

/// Runs a job for each scheduled key, on a fixed number of threads. A key runs on one thread at a time.
/// Thread-safe.
class Scheduler {
 public:
  Scheduler(std::string thread_name, std::size_t threads, std::function<void(const std::string& key)> job);
  /// Calls stop() and waits for the running jobs.
  ~Scheduler() { stop(); }

  /// Keeps the earlier time if `key` is already scheduled. A running key runs again afterwards.
  void schedule(const std::string& key, MonotonicTime when) EXCLUDES(mutex_);
  /// Starts no more jobs. Does not wait.
  void stop() EXCLUDES(mutex_);
  /// Like stop(), but waits for the running jobs.
  void join() {
    stop();
    pool_.stop();
  }

 private:
  void work() EXCLUDES(mutex_);
  /// Waits for a key that is due, and marks it as running. Returns false after stop().
  bool take(std::string& key) EXCLUDES(mutex_);

  const std::function<void(const std::string&)> job_;
  Mutex mutex_;
  CondVar changed_;
  std::map<std::string, MonotonicTime> due_ GUARDED_BY(mutex_);
  std::set<std::pair<MonotonicTime, std::string>> queue_
      GUARDED_BY(mutex_);  ///< due_, without the running keys
  std::set<std::string> running_ GUARDED_BY(mutex_);
  bool stopped_ GUARDED_BY(mutex_) = false;
  ThreadPool pool_;
};

}  // namespace sluice::backup
