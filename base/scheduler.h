#pragma once

#include <functional>
#include <map>
#include <set>
#include <string>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/thread_pool.h"

namespace sluice {

/// Runs a job for each scheduled key at its time. A key runs on one thread at a time; if it is scheduled
/// meanwhile, it runs again afterwards. Uses one thread while keys wait, and none otherwise. Thread-safe.
class Scheduler {
 public:
  /// Up to `threads` jobs run at once. `job` must not throw.
  Scheduler(std::string thread_name, std::size_t threads, std::function<void(const std::string& key)> job)
      : job_(std::move(job)), max_workers_(threads), pool_(std::move(thread_name), threads) {}
  ~Scheduler() { join(); }

  /// Keeps the earlier time if `key` is already scheduled.
  void schedule(const std::string& key, MonotonicTime when) EXCLUDES(mutex_);
  /// Replaces the time of `key`, for a job that has to wait until a key is quiet.
  void reschedule(const std::string& key, MonotonicTime when) EXCLUDES(mutex_);
  /// Lets a long job pace itself. Returns false, without waiting further, after stop().
  bool sleep_until(MonotonicTime when) EXCLUDES(mutex_);
  /// Starts no more jobs. Does not wait.
  void stop() EXCLUDES(mutex_);
  /// Like stop(), but waits for the running jobs. Idempotent. Must not be called from a job.
  void join() EXCLUDES(mutex_);

 private:
  void set_time(const std::string& key, MonotonicTime when) REQUIRES(mutex_);
  void watch_queue() REQUIRES(mutex_);
  void work() EXCLUDES(mutex_);

  const std::function<void(const std::string&)> job_;
  const std::size_t max_workers_;
  RandomDelay delay_;
  Mutex mutex_{"Scheduler"};
  CondVar changed_;
  std::map<std::string, MonotonicTime> due_ GUARDED_BY(mutex_);
  /// The entries of `due_`, without the running keys.
  std::set<std::pair<MonotonicTime, std::string>> queue_ GUARDED_BY(mutex_);
  std::set<std::string> running_ GUARDED_BY(mutex_);
  bool watched_ GUARDED_BY(mutex_) = false;    ///< a worker without a job is watching `queue_`
  MonotonicTime wakeup_ GUARDED_BY(mutex_){};  ///< when that worker looks at it again
  bool stopped_ GUARDED_BY(mutex_) = false;
  ThreadPool pool_;
};

}  // namespace sluice
