#include "cluster/election/tasks.h"

#include <pthread.h>

#include <algorithm>
#include <thread>

#include "base/mutex.h"

namespace sluice::cluster {
namespace {

class RealWakeup final : public Wakeup {
 public:
  void notify() override {
    {
      MutexLock lock(mutex_);
      notified_ = true;
    }
    changed_.notify_one();
  }
  void wait_until(MonotonicTime time) override {
    // Distant times overflow when converted for the kernel.
    const MonotonicTime until = std::min(time, system_clock().now() + std::chrono::hours(1));
    MutexLock lock(mutex_);
    while (!notified_ && changed_.wait_until(mutex_, until)) {
    }
    notified_ = false;
  }

 private:
  Mutex mutex_{"RealWakeup"};
  CondVar changed_;
  bool notified_ GUARDED_BY(mutex_) = false;
};

class RealTask final : public Tasks::Task {
 public:
  explicit RealTask(std::thread thread) : thread_(std::move(thread)) {}
  ~RealTask() override { thread_.join(); }

 private:
  std::thread thread_;
};

class RealTasks final : public Tasks {
 public:
  Clock& clock() override { return system_clock(); }
  std::unique_ptr<Wakeup> make_wakeup() override { return std::make_unique<RealWakeup>(); }
  std::unique_ptr<Task> start(const std::string& name, std::function<void()> body) override {
    return std::make_unique<RealTask>(std::thread([name, body = std::move(body)] {
      ::pthread_setname_np(::pthread_self(), name.substr(0, 15).c_str());
      body();
    }));
  }
};

}  // namespace

Tasks& real_tasks() {
  static RealTasks tasks;
  return tasks;
}

}  // namespace sluice::cluster
