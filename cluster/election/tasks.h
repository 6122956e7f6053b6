// Threads and waits behind an interface, so that tests can simulate them (tests/unit/cluster/simulation.h).
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "base/clock.h"

namespace sluice::cluster {

/// One thread may wait; any thread may notify.
class Wakeup {
 public:
  virtual ~Wakeup() = default;
  virtual void notify() = 0;
  /// Returns at `time`, or as soon as notify() was called since the last return.
  virtual void wait_until(MonotonicTime time) = 0;
};

class Tasks {
 public:
  /// The destructor joins the thread.
  class Task {
   public:
    virtual ~Task() = default;
  };
  virtual ~Tasks() = default;
  virtual Clock& clock() = 0;
  virtual std::unique_ptr<Wakeup> make_wakeup() = 0;
  /// `name` becomes the thread's name (15 characters at most).
  virtual std::unique_ptr<Task> start(const std::string& name, std::function<void()> body) = 0;
};

/// Operating system threads and the system clock. Lives as long as the process.
Tasks& real_tasks();

}  // namespace sluice::cluster
