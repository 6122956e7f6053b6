#include "base/thread_pool.h"

#include <gtest/gtest.h>
#include <pthread.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <filesystem>
#include <future>
#include <latch>
#include <thread>

namespace sluice {
namespace {

constexpr auto kDeadline = std::chrono::seconds(30);

// Waits until `done` counts to `expected`, with a deadline.
class Countdown {
 public:
  explicit Countdown(int expected) : left_(expected) {}
  void hit() {
    if (left_.fetch_sub(1) == 1) promise_.set_value();
  }
  bool wait() { return promise_.get_future().wait_for(kDeadline) == std::future_status::ready; }

 private:
  std::atomic<int> left_;
  std::promise<void> promise_;
};

std::ptrdiff_t thread_count() {
  return std::distance(std::filesystem::directory_iterator("/proc/self/task"), {});
}

TEST(ThreadPool, StartsThreadsUpToItsLimitAndLetsIdleOnesExit) {
  std::thread([] {}).join();  // a sanitizer starts its own thread with the first one
  ThreadPool pool("test", 8);
  Countdown running(8);
  std::latch released(1);
  const std::ptrdiff_t before = thread_count();
  for (int i = 0; i < 20; ++i) {
    pool.post([&] {
      running.hit();
      released.wait();
    });
  }
  EXPECT_TRUE(running.wait());
  EXPECT_LE(thread_count(), before + 8);
  released.count_down();
  const auto deadline = std::chrono::steady_clock::now() + kDeadline;
  while (thread_count() > before && std::chrono::steady_clock::now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  EXPECT_LE(thread_count(), before);
  Countdown again(1);
  pool.post([&] { again.hit(); });
  EXPECT_TRUE(again.wait());
  pool.stop();
}

TEST(ThreadPool, ThreadsTakeNeitherTheSignalMaskNorTheAffinityOfThePoster) {
  const auto settings = [] {
    sigset_t mask;
    pthread_sigmask(SIG_BLOCK, nullptr, &mask);
    cpu_set_t cpus;
    sched_getaffinity(0, sizeof cpus, &cpus);
    return std::pair(sigismember(&mask, SIGUSR1), CPU_COUNT(&cpus));
  };
  std::promise<std::pair<int, int>> seen;
  ThreadPool pool("test", 1);
  std::thread([&] {
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, nullptr);
    cpu_set_t one;
    CPU_ZERO(&one);
    CPU_SET(static_cast<std::size_t>(sched_getcpu()), &one);
    sched_setaffinity(0, sizeof one, &one);
    pool.post([&] { seen.set_value(settings()); });
  }).join();
  EXPECT_EQ(seen.get_future().get(), settings());
}

TEST(ThreadPool, RunsEverythingOnItsThreads) {
  ThreadPool pool("a-rather-long-thread-name", 3);
  Countdown all(3000);
  std::atomic<int> here{0};
  std::promise<std::string> name;
  const auto caller = std::this_thread::get_id();
  ASSERT_TRUE(pool.post([&] {
    char buffer[32] = {};
    pthread_getname_np(pthread_self(), buffer, sizeof buffer);
    name.set_value(buffer);
  }));
  for (int i = 0; i < 3000; ++i) {
    ASSERT_TRUE(pool.post([&] {
      here += std::this_thread::get_id() == caller;
      all.hit();
    }));
  }
  EXPECT_TRUE(all.wait());
  EXPECT_EQ(here.load(), 0);
  EXPECT_EQ(name.get_future().get(), "a-rather-long-t");
}

TEST(ThreadPool, TasksRunAtTheSameTime) {
  ThreadPool pool("pair", 2);
  std::promise<void> first;
  std::promise<void> second;
  std::promise<bool> met;
  pool.post([&] {
    first.set_value();
    met.set_value(second.get_future().wait_for(kDeadline) == std::future_status::ready);
  });
  pool.post([&] {
    if (first.get_future().wait_for(kDeadline) == std::future_status::ready) second.set_value();
  });
  EXPECT_TRUE(met.get_future().get());
}

TEST(ThreadPool, OneThreadKeepsTheOrder) {
  ThreadPool pool("one", 1);
  std::vector<int> order;
  for (int i = 0; i < 1000; ++i) pool.post([&order, i] { order.push_back(i); });
  pool.stop();
  ASSERT_EQ(order.size(), 1000u) << "stop() runs the queued tasks";
  for (int i = 0; i < 1000; ++i) EXPECT_EQ(order[static_cast<std::size_t>(i)], i);
}

TEST(ThreadPool, RejectsTasksAfterStop) {
  ThreadPool pool("stopped", 2);
  pool.stop();
  pool.stop();
  std::atomic<bool> ran{false};
  EXPECT_FALSE(pool.post([&] { ran = true; }));
  EXPECT_FALSE(ran.load());
}

}  // namespace
}  // namespace sluice
