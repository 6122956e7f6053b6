#include "base/scheduler.h"

#include <gtest/gtest.h>

#include <future>
#include <vector>

namespace sluice {
namespace {

using Keys = std::vector<std::string>;
constexpr auto kNever = std::chrono::hours(1);

/// Records the keys in the order in which their jobs begin.
class Jobs {
 public:
  void begin(const std::string& key) {
    MutexLock lock(mutex_);
    keys_.push_back(key);
    changed_.notify_all();
  }
  Keys await(std::size_t count) {
    const MonotonicTime deadline = deadline_in(std::chrono::seconds(30));
    MutexLock lock(mutex_);
    while (keys_.size() < count && changed_.wait_until(mutex_, deadline)) {
    }
    return keys_;
  }

 private:
  Mutex mutex_;
  CondVar changed_;
  Keys keys_;
};

TEST(Scheduler, ScheduleKeepsTheEarlierTimeAndRescheduleReplacesIt) {
  Jobs jobs;
  std::promise<void> prepared;
  Scheduler scheduler("test", 1, [&](const std::string& key) {
    jobs.begin(key);
    if (key == "first") prepared.get_future().wait();
  });
  scheduler.schedule("first", deadline_in(kNever));
  scheduler.schedule("first", monotonic_now());
  jobs.await(1);
  const MonotonicTime now = monotonic_now();
  scheduler.schedule("postponed", now);
  scheduler.reschedule("postponed", now + kNever);
  scheduler.schedule("kept", now);
  scheduler.schedule("kept", now + kNever);
  scheduler.schedule("last", now + std::chrono::milliseconds(20));
  prepared.set_value();
  EXPECT_EQ(jobs.await(3), (Keys{"first", "kept", "last"}));
}

TEST(Scheduler, RunningKeyRunsAgainAfterwardsWhileOtherKeysPassIt) {
  Jobs jobs;
  std::promise<void> release;
  const std::shared_future<void> released = release.get_future().share();
  Scheduler scheduler("test", 3, [&](const std::string& key) {
    jobs.begin(key);
    if (key == "slow") released.wait();
  });
  scheduler.schedule("far", deadline_in(kNever));
  scheduler.schedule("slow", monotonic_now());
  jobs.await(1);
  scheduler.schedule("slow", monotonic_now());
  scheduler.schedule("other", deadline_in(std::chrono::milliseconds(20)));
  EXPECT_EQ(jobs.await(2), (Keys{"slow", "other"}));
  release.set_value();
  EXPECT_EQ(jobs.await(3), (Keys{"slow", "other", "slow"}));
}

TEST(Scheduler, JoinEndsASleepAndStartsNoFurtherJob) {
  Jobs jobs;
  bool slept = true;
  Scheduler scheduler("test", 1, [&](const std::string& key) {
    jobs.begin(key);
    slept = scheduler.sleep_until(deadline_in(kNever));
  });
  scheduler.schedule("sleeper", monotonic_now());
  jobs.await(1);
  scheduler.schedule("queued", monotonic_now());
  scheduler.join();
  EXPECT_FALSE(slept);
  EXPECT_EQ(jobs.await(1), Keys{"sleeper"});
}

}  // namespace
}  // namespace sluice
