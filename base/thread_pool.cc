#include "base/thread_pool.h"

#include <pthread.h>
#include <unistd.h>

#include <system_error>
#include <utility>

#include "base/clock.h"
#include "base/log.h"

namespace sluice {
namespace {

constexpr auto kThreadIdleTime = std::chrono::seconds(2);

// A new thread inherits from the thread that posted its first task. That can be a FUSE worker that is bound
// to one CPU at idle priority (fuse/session/request_run.h), which would starve the pool's tasks.
void schedule_like_main_thread(pthread_t thread) {
  cpu_set_t cpus;
  if (::sched_getaffinity(::getpid(), sizeof cpus, &cpus) == 0)
    ::pthread_setaffinity_np(thread, sizeof cpus, &cpus);
  sched_param priority{};
  if (::sched_getparam(::getpid(), &priority) == 0)
    ::pthread_setschedparam(thread, ::sched_getscheduler(::getpid()) & ~SCHED_RESET_ON_FORK, &priority);
}

}  // namespace

ThreadPool::ThreadPool(std::string name, std::size_t max_threads)
    : name_(std::move(name)), max_threads_(max_threads) {
  ::pthread_sigmask(SIG_BLOCK, nullptr, &signal_mask_);
}

ThreadPool::~ThreadPool() {
  stop();
}

bool ThreadPool::post(std::function<void()> task) {
  {
    MutexLock lock(mutex_);
    if (stopping_) return false;
    queue_.push_back(std::move(task));
    if (busy_ + queue_.size() > threads_.size() && threads_.size() < max_threads_) start_thread();
  }
  wake_.notify_one();
  return true;
}

// At the process's limit of threads, the task waits for one of the pool's threads. A pool without any has to
// wait until another pool gives one up.
void ThreadPool::start_thread() {
  do {
    const auto slot = threads_.emplace(threads_.end());
    try {
      *slot = std::thread([this, slot] { run(slot); });
      ::pthread_setname_np(slot->native_handle(), name_.substr(0, 15).c_str());
      schedule_like_main_thread(slot->native_handle());
    } catch (const std::system_error& error) {
      threads_.erase(slot);
      LOG_WARN("cannot start a {} thread: {}; raise the limit on tasks", name_, error.what());
      if (threads_.empty()) std::this_thread::sleep_for(std::chrono::seconds(1));
    }
  } while (threads_.empty());
}

void ThreadPool::stop() {
  Threads all;
  {
    MutexLock lock(mutex_);
    stopping_ = true;
    all.splice(all.end(), threads_);
    all.splice(all.end(), exited_);
  }
  wake_.notify_all();
  for (std::thread& thread : all) thread.join();
}

void ThreadPool::run(Threads::iterator self) {
  ::pthread_sigmask(SIG_SETMASK, &signal_mask_, nullptr);
  Threads previous;
  mutex_.lock();
  for (;;) {
    const MonotonicTime idle_until = deadline_in(kThreadIdleTime);
    while (queue_.empty() && !stopping_ && wake_.wait_until(mutex_, idle_until)) {
    }
    if (queue_.empty()) break;
    std::function<void()> task = std::move(queue_.front());
    queue_.pop_front();
    ++busy_;
    mutex_.unlock();
    delay_.maybe_sleep();
    task();
    task = nullptr;  // its destructor may post
    mutex_.lock();
    --busy_;
  }
  if (!stopping_) {
    previous.swap(exited_);
    exited_.splice(exited_.end(), threads_, self);
  }
  mutex_.unlock();
  for (std::thread& thread : previous) thread.join();
}

}  // namespace sluice
