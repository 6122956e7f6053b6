#include "fuse/observer_switch.h"

#include <gtest/gtest.h>

#include <memory>
#include <optional>
#include <thread>
#include <vector>

namespace sluice::fuse {
namespace {

struct Named final : Observer {
  bool can_run_inline(const Op&) override { return true; }
  int run(const Op&, FunctionRef<int()> perform) override { return perform(); }
  void opened(const Op&) override {}
  void released(const Op&) override {}
};

TEST(ObserverSwitch, ExchangeWaitsForRequestsUsingOldObserver) {
  Named first;
  Named second;
  ObserverSwitch observers(first);
  std::optional<ObserverSwitch::Use> request(observers);
  const unsigned before = request->generation();
  std::atomic<bool> exchanged{false};
  std::thread changer([&] {
    observers.exchange(second);
    exchanged = true;
  });
  while (observers.generation() == before) std::this_thread::yield();
  EXPECT_EQ(&*ObserverSwitch::Use(observers), &second);
  EXPECT_EQ(&**request, &first);
  EXPECT_FALSE(exchanged);
  ObserverSwitch::Use moved(std::move(*request));
  request.reset();
  EXPECT_FALSE(exchanged);
  {
    const ObserverSwitch::Use last(std::move(moved));
  }
  changer.join();
}

TEST(ObserverSwitch, DrainingGivesUpAtItsDeadlineAndTheNextExchangeWaits) {
  Named first;
  Named second;
  ObserverSwitch observers(first);
  std::optional<ObserverSwitch::Use> request(observers);
  observers.drain(system_clock().now());
  EXPECT_EQ(&*ObserverSwitch::Use(observers), &first);
  std::thread changer([&] { observers.exchange(second); });
  EXPECT_EQ(&*ObserverSwitch::Use(observers), &first);
  request.reset();
  changer.join();
  EXPECT_EQ(&*ObserverSwitch::Use(observers), &second);
}

TEST(ObserverSwitch, ConcurrentRequestsNeverUseDestroyedObserver) {
  std::atomic<bool> stop{false};
  auto present = std::make_unique<Named>();
  ObserverSwitch observers(*present);
  std::vector<std::thread> threads;
  for (int i = 0; i < 4; ++i)
    threads.emplace_back([&] {
      while (!stop) EXPECT_TRUE(ObserverSwitch::Use(observers)->can_run_inline({}));
    });
  for (int i = 0; i < 200; ++i) {
    auto next = std::make_unique<Named>();
    observers.exchange(*next);
    present.swap(next);
  }
  stop = true;
  for (std::thread& thread : threads) thread.join();
}

}  // namespace
}  // namespace sluice::fuse
