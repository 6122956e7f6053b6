#include "base/parallel.h"

#include <gtest/gtest.h>

#include <atomic>
#include <vector>

#include "tests/support/meeting.h"

namespace sluice {
namespace {

TEST(Parallel, RunsEachItemOnce) {
  for (const std::size_t count : {0, 1, 7, 1000}) {
    std::vector<std::atomic<int>> done(count);
    const auto result = for_each_in_parallel(count, [&](std::size_t i) -> Result<void> {
      ++done[i];
      return {};
    });
    EXPECT_TRUE(result.has_value());
    for (const auto& times : done) EXPECT_EQ(times, 1);
  }
}

TEST(Parallel, RunsItemsConcurrently) {
  test::Meeting meeting;
  const auto result = for_each_in_parallel(100, [&](std::size_t) -> Result<void> {
    meeting.enter();
    return {};
  });
  EXPECT_TRUE(result.has_value());
  EXPECT_TRUE(meeting.took_place());
}

TEST(Parallel, StopsAtFirstError) {
  std::atomic<int> begun{0};
  const auto result = for_each_in_parallel(100'000, [&](std::size_t i) -> Result<void> {
    ++begun;
    return i == 10 ? make_error(Errc::io, "the tenth") : Result<void>();
  });
  ASSERT_TRUE(result.has_error());
  EXPECT_EQ(result.error().message, "the tenth");
  EXPECT_LT(begun, 100'000);
}

}  // namespace
}  // namespace sluice
