// Limits the number of open resources of one kind (descriptors, mappings). Exceeding the limit evicts a
// resource that was not used recently; it reopens on its next use.
//
//   using thread                           evicting thread (holds the pool's and the member's mutex)
//   users_++                               open_ = false
//   open_?  yes: use it                    users_ != 0?  yes: open_ = true, try another member
//           no: wait for the mutex, open                 no: close()
//
// The accesses are sequentially consistent, so at least one thread sees the other's write.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/errors.h"
#include "base/mutex.h"

namespace sluice {

class ResourcePool;

/// One resource. Thread-safe.
class PooledResource {
 public:
  explicit PooledResource(ResourcePool& pool) : pool_(pool) {}
  PooledResource(const PooledResource&) = delete;
  PooledResource& operator=(const PooledResource&) = delete;

 protected:
  /// The deriving class calls leave_pool() in its own destructor.
  virtual ~PooledResource() = default;
  /// Opens the resource if it is closed and keeps it open until release(). An error needs no release().
  Result<void> acquire() EXCLUDES(mutex_);
  void release() { users_.fetch_sub(1, std::memory_order_release); }
  /// Registers a resource that is already open, evicting others if the limit is exceeded.
  void join_pool() EXCLUDES(mutex_);
  void leave_pool();

  virtual Result<void> open_resource() = 0;
  /// Called only while the resource is unused. Returns false, with no effect, if it must stay open.
  virtual bool close_resource() = 0;

 private:
  friend class ResourcePool;
  ResourcePool& pool_;
  Mutex mutex_{"PooledResource"};  ///< serializes opening; held over file I/O
  std::atomic<bool> open_{false};
  std::atomic<std::uint32_t> users_{0};
  std::atomic<bool> recently_used_{false};
  bool counted_ = false;  ///< guarded by the pool's mutex, as is place_
  std::size_t place_ = 0;
};

/// Thread-safe. Outlives its members.
class ResourcePool {
 public:
  explicit ResourcePool(std::size_t limit) : limit_(limit) {}
  virtual ~ResourcePool() = default;
  ResourcePool(const ResourcePool&) = delete;
  ResourcePool& operator=(const ResourcePool&) = delete;
  /// Takes effect when the next resource opens.
  void set_limit(std::size_t limit) { limit_.store(limit); }
  std::size_t open_count() const EXCLUDES(mutex_);

 protected:
  /// Called without the pool's mutex when the pool is over its limit and cannot evict. Return true to retry.
  virtual bool make_closable() { return false; }
  /// Calls `visit` for every open member, under the pool's mutex.
  template <class Visit>
  void for_each_open(Visit visit) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    for (PooledResource* const member : open_) visit(*member);
  }

 private:
  friend class PooledResource;
  void add(PooledResource& member) EXCLUDES(mutex_);
  void remove(PooledResource& member) EXCLUDES(mutex_);
  void forget(PooledResource& member) REQUIRES(mutex_);
  bool close_one() REQUIRES(mutex_);
  static bool close(PooledResource& member);

  std::atomic<std::size_t> limit_;
  mutable Mutex mutex_{"ResourcePool"};
  std::vector<PooledResource*> open_ GUARDED_BY(mutex_);  ///< the ring of the clock algorithm
  std::size_t hand_ GUARDED_BY(mutex_) = 0;
};

}  // namespace sluice
