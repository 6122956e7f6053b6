// Child processes of a worker. They synchronize through barriers in shared memory and exit with the worker.
#pragma once

#include <pthread.h>
#include <sys/types.h>

#include <cstddef>
#include <functional>
#include <vector>

namespace sluice::bench {

/// In a child process, terminates the worker so that it does not wait for the child. Otherwise does nothing.
void end_parent_of_helper();

/// Zeroed memory shared with forked processes. The destructor unmaps it.
class SharedMemory {
 public:
  explicit SharedMemory(std::size_t size);
  ~SharedMemory();
  SharedMemory(const SharedMemory&) = delete;
  SharedMemory& operator=(const SharedMemory&) = delete;
  template <typename T>
  T* as() const {
    return static_cast<T*>(address_);
  }

 private:
  void* address_;
  std::size_t size_;
};

/// A barrier in shared memory for all processes of a worker.
class Barrier {
 public:
  explicit Barrier(unsigned processes);
  void wait();

 private:
  SharedMemory memory_;
};

/// Forked processes that each run one function. The destructor waits for them and fails if any failed.
class Helpers {
 public:
  Helpers() = default;
  ~Helpers();
  Helpers(const Helpers&) = delete;
  Helpers& operator=(const Helpers&) = delete;
  /// Call before any SQLite handle is open: they must not cross a fork.
  void start(const std::function<void()>& body);

 private:
  std::vector<pid_t> pids_;
};

}  // namespace sluice::bench
