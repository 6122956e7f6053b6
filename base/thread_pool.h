#pragma once

#include <csignal>
#include <cstddef>
#include <deque>
#include <functional>
#include <list>
#include <string>
#include <thread>

#include "base/mutex.h"
#include "base/test_hooks.h"

namespace sluice {

/// Runs tasks in the order they were posted. Starts a thread for a task that finds none idle, up to a limit;
/// a thread exits after two idle seconds. Thread-safe. Tasks must not throw.
class ThreadPool {
 public:
  /// `name` becomes the threads' name (15 characters at most). They get the signal mask of the caller.
  ThreadPool(std::string name, std::size_t max_threads);
  /// Calls stop().
  ~ThreadPool();
  ThreadPool(const ThreadPool&) = delete;
  ThreadPool& operator=(const ThreadPool&) = delete;

  /// After stop(), drops the task and returns false. The queue has no limit, so each caller must bound its
  /// own tasks in flight.
  bool post(std::function<void()> task) EXCLUDES(mutex_);
  /// Runs the queued tasks, then joins the threads. Idempotent. Must not be called from a pool thread.
  void stop() EXCLUDES(mutex_);

 private:
  using Threads = std::list<std::thread>;
  void start_thread() REQUIRES(mutex_);
  void run(Threads::iterator self) EXCLUDES(mutex_);

  const std::string name_;
  const std::size_t max_threads_;
  sigset_t signal_mask_{};
  RandomDelay delay_;
  Mutex mutex_{"ThreadPool"};
  CondVar wake_;
  std::deque<std::function<void()>> queue_ GUARDED_BY(mutex_);
  bool stopping_ GUARDED_BY(mutex_) = false;
  Threads threads_ GUARDED_BY(mutex_);
  std::size_t busy_ GUARDED_BY(mutex_) = 0;  ///< threads that are running a task
  Threads exited_ GUARDED_BY(mutex_);        ///< the last thread that exited; the next one joins it
};

}  // namespace sluice
