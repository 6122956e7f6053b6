// The election's threads and how they wait, so that a test can own both (tests/unit/cluster/simulation.h).
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "base/clock.h"

namespace sluice::cluster {

/// For one waiting thread; notify() from any.
class Wakeup {
 public:
  virtual ~Wakeup() = default;
  virtual void notify() = 0;
  /// Returns at `time`, or as soon as notify() was called since the last return.
  virtual void wait_until(MonotonicTime time) = 0;
};

class Tasks {
 public:
  /// Its destructor waits for the end of the thread.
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

/// Real threads, the machine's clock. Lives for the whole process.
Tasks& real_tasks();

}  // namespace sluice::cluster
