#include "base/async.h"

#include <gtest/gtest.h>

#include <string>
#include <thread>

namespace sluice {
namespace {

TEST(EventLoop, TaskFromAnotherThreadDoesNotOvertakeOneFromTheLoop) {
  EventLoop loop("test");
  std::string order;
  loop.run([&] {
    loop.post([&] { order += '1'; });
    std::thread([&] { loop.post([&] { order += '2'; }); }).join();
  });
  loop.run([&] { EXPECT_EQ(order, "12"); });
}

}  // namespace
}  // namespace sluice
