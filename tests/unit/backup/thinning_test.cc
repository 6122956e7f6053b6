// Old restore points of a database are thinned out.
#include <gtest/gtest.h>

#include "backup/restore/moment.h"
#include "base/log.h"
#include "tests/unit/backup/fixtures.h"

namespace sluice::backup::testing {
namespace {

constexpr std::int64_t kHourMs = 60 * Policy::kMinute;

/// A database has had a commit every ten seconds for two hours.
class BackupThinning : public ::testing::Test {
 protected:
  BackupThinning() {
    silence_logging();
    node_.lead(Epoch(1));
    for (std::uint64_t step = 1; step <= 720; ++step) {
      clock_.advance(step == 1 ? 5000 : 10'000);
      node_.commit(changed(node_.image(), 4, step));
      history_[clock_.wall_ms()] = node_.image();
      EXPECT_TRUE(node_.upload({.pin = step == 100}).has_value());
      if (step == 100) pinned_ms_ = clock_.wall_ms();
      // In the second hour, compaction is late, so that level 2 ends between two multiples of five minutes.
      if (step < 360 || step % 11 == 0) {
        EXPECT_TRUE(node_.maintainer().run().has_value());
      }
    }
  }

  void age() {
    clock_.advance(Policy().level1_retention_ms + 2 * kHourMs);
    const auto maintained = node_.maintainer().run();
    EXPECT_TRUE(maintained.has_value()) << maintained.error().message;
    EXPECT_GT(*maintained, clock_.wall_ms());
  }
  const Image& state_at(std::int64_t time_ms) const {
    return std::prev(history_.upper_bound(time_ms))->second;
  }
  Image restored(std::int64_t time_ms) {
    ImageConsumer consumer;
    const auto replayed = replay(archive_, {AtTime{time_ms}}, consumer);
    EXPECT_TRUE(replayed.has_value()) << replayed.error().message;
    return consumer.image;
  }
  /// A restore goes back by at most five minutes, to a point whose state the backup has.
  void expect_known_moments() {
    const History history = node_.history().get();
    for (std::int64_t wanted = began_ms_ + kThinnedIntervalMs; wanted < began_ms_ + 2 * kHourMs;
         wanted += 47'000) {
      const RestorePoint& point = *history.find(wanted, clock_.wall_ms()).value();
      EXPECT_GE(point.time_ms, wanted - kThinnedIntervalMs - 10'000);
      ImageConsumer consumer;
      ASSERT_TRUE(
          replay(archive_, {*Moment(history, point).target_of(TestNode::kName)}, consumer).has_value());
      EXPECT_TRUE(consumer.image == state_at(point.time_ms)) << wanted - began_ms_;
    }
  }

  ManualClock clock_;
  const std::int64_t began_ms_ = clock_.wall_ms();
  MemoryStore store_{clock_};
  const Archive archive_{store_, TestNode::kName};
  TestNode node_{store_, clock_, Policy()};
  std::map<std::int64_t, Image> history_;
  std::int64_t pinned_ms_ = 0;
};

TEST_F(BackupThinning, KeepsPinnedPointsAndTheStateOfEveryFiveMinutes) {
  const std::size_t before = archive_.list()->level(1).size();
  age();
  EXPECT_LT(archive_.list()->level(1).size(), before / 2);
  EXPECT_EQ(archive_.list()->thinning_marks().size(), 1u);
  EXPECT_TRUE(restored(pinned_ms_) == state_at(pinned_ms_));
  expect_known_moments();
  EXPECT_TRUE(node_.maintainer().verify([] { return false; }).has_value());
}

TEST_F(BackupThinning, IsNoDamageForAnotherMaintainer) {
  Maintainer other(archive_, Policy(), clock_,
                   [this](const DatabasePoint&) { return node_.history().needs(TestNode::kName); });
  ASSERT_TRUE(other.run().has_value());
  age();
  const auto verified = other.verify([] { return false; });
  EXPECT_TRUE(verified.has_value()) << verified.error().message;
}

TEST_F(BackupThinning, MayBeInterrupted) {
  bool is_marked = false;
  store_.before_write = [&](const std::string& key) {
    is_marked = is_marked || key.find("thinned") != std::string::npos;
    return Result<void>();
  };
  int requests = 0;
  store_.before_request = [&] {  // the store removes every other object
    return is_marked && ++requests == 1 ? MemoryStore::Fault::delay : MemoryStore::Fault::none;
  };
  clock_.advance(Policy().level1_retention_ms + 2 * kHourMs);
  ASSERT_TRUE(node_.maintainer().run().has_error());
  expect_known_moments();
}

TEST_F(BackupThinning, LostObjectIsStillDamage) {
  age();
  const Object lost = archive_.list()->level(2).at(6);
  const std::int64_t lost_ms = archive_.read_point(lost)->timestamp_ms;
  ASSERT_TRUE(archive_.remove({lost}).has_value());
  EXPECT_EQ(RestorePlanner(archive_, AtTime{lost_ms}).plan().error().code, Errc::corrupt);
}

}  // namespace
}  // namespace sluice::backup::testing
