// Mutexes that have a rank in the lock order and clang's thread-safety annotations (libstdc++'s have none).
#pragma once

#include <chrono>
#include <condition_variable>
#include <mutex>
#include <shared_mutex>

#if defined(__clang__)
#define SLUICE_TSA(x) __attribute__((x))
#else
#define SLUICE_TSA(x)
#endif
#define CAPABILITY(x) SLUICE_TSA(capability(x))
#define SCOPED_CAPABILITY SLUICE_TSA(scoped_lockable)
#define GUARDED_BY(x) SLUICE_TSA(guarded_by(x))
#define REQUIRES(...) SLUICE_TSA(requires_capability(__VA_ARGS__))
#define ACQUIRE(...) SLUICE_TSA(acquire_capability(__VA_ARGS__))
#define TRY_ACQUIRE(...) SLUICE_TSA(try_acquire_capability(__VA_ARGS__))
#define RELEASE(...) SLUICE_TSA(release_capability(__VA_ARGS__))
#define LOCK_RETURNED(x) SLUICE_TSA(lock_returned(x))
#define EXCLUDES(...) SLUICE_TSA(locks_excluded(__VA_ARGS__))
#define NO_THREAD_SAFETY_ANALYSIS SLUICE_TSA(no_thread_safety_analysis)

namespace sluice {

/// The place of a mutex in the lock order. docs/internals/locks.md ranks the mutexes by name, and the tests
/// pass that list in SLUICE_LOCK_ORDER. A thread then aborts if it waits for a mutex out of order.
class LockRank {
 public:
  constexpr explicit LockRank(const char* name) : name_(name) {}
  void on_lock(bool may_wait) const {
    if (order_ != nullptr) [[unlikely]]
      add_to_thread(may_wait);
  }
  void on_unlock() const {
    if (order_ != nullptr) [[unlikely]]
      remove_from_thread();
  }

 private:
  void add_to_thread(bool may_wait) const;
  void remove_from_thread() const;

  static const char* const order_;
  const char* name_;
};

/// A mutex whose `name` is not in the lock order is a leaf: its holder must not wait for another mutex.
class CAPABILITY("mutex") Mutex {
 public:
  constexpr Mutex() : Mutex("unnamed") {}
  constexpr explicit Mutex(const char* name) : rank_(name) {}
  void lock() ACQUIRE() {
    rank_.on_lock(true);
    mutex_.lock();
  }
  void unlock() RELEASE() {
    rank_.on_unlock();
    mutex_.unlock();
  }
  /// Allowed in any order, because it does not wait.
  bool try_lock() TRY_ACQUIRE(true) {
    if (!mutex_.try_lock()) return false;
    rank_.on_lock(false);
    return true;
  }

 private:
  friend class CondVar;
  LockRank rank_;
  std::mutex mutex_;
};

/// For std::shared_lock and std::unique_lock. Both kinds of holder follow the lock order.
class SharedMutex {
 public:
  explicit SharedMutex(const char* name) : rank_(name) {}
  void lock() {
    rank_.on_lock(true);
    mutex_.lock();
  }
  void unlock() {
    rank_.on_unlock();
    mutex_.unlock();
  }
  void lock_shared() {
    rank_.on_lock(true);
    mutex_.lock_shared();
  }
  void unlock_shared() {
    rank_.on_unlock();
    mutex_.unlock_shared();
  }

 private:
  LockRank rank_;
  std::shared_mutex mutex_;
};

class SCOPED_CAPABILITY MutexLock {
 public:
  explicit MutexLock(Mutex& mutex) ACQUIRE(mutex) : mutex_(mutex) { mutex_.lock(); }
  MutexLock(Mutex& mutex, std::adopt_lock_t) REQUIRES(mutex) : mutex_(mutex) {}
  ~MutexLock() RELEASE() { mutex_.unlock(); }
  MutexLock(const MutexLock&) = delete;
  MutexLock& operator=(const MutexLock&) = delete;

 private:
  Mutex& mutex_;
};

/// Condition variable for Mutex. Every wait must have a deadline or be cancellable: use wait_until(), or call
/// wait() in a loop that also checks for shutdown.
class CondVar {
 public:
  void wait(Mutex& mutex) REQUIRES(mutex) NO_THREAD_SAFETY_ANALYSIS {
    std::unique_lock<std::mutex> lock(mutex.mutex_, std::adopt_lock);
    cv_.wait(lock);
    lock.release();
  }
  /// False when the deadline passed without a notification.
  bool wait_until(Mutex& mutex, std::chrono::steady_clock::time_point deadline)
      REQUIRES(mutex) NO_THREAD_SAFETY_ANALYSIS {
    std::unique_lock<std::mutex> lock(mutex.mutex_, std::adopt_lock);
    const bool notified = cv_.wait_until(lock, deadline) == std::cv_status::no_timeout;
    lock.release();
    return notified;
  }
  void notify_one() { cv_.notify_one(); }
  void notify_all() { cv_.notify_all(); }

 private:
  std::condition_variable cv_;
};

}  // namespace sluice
