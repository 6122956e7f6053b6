// Who may take a backup over, in simulated time (I25). The cluster tests run real servers.
#include <gtest/gtest.h>

#include "backup/archive/history.h"
#include "backup/owner/ownership.h"
#include "tests/unit/backup/fixtures.h"

namespace sluice::backup::testing {
namespace {

class BackupOwner : public ::testing::Test {
 protected:
  BackupOwner() { write_claim(store_, claim_, clock_.wall_ms()).value(); }

  /// Looks every two seconds, and returns the seconds until the owner counts as ended.
  int await_end() {
    int seconds = 0;
    for (; seconds < 1000 && watch_.check_ended(claim_).has_error(); seconds += 2) clock_.advance(2000);
    return seconds;
  }

  ManualClock clock_;
  MemoryStore store_{clock_};
  const Claim claim_{1, NodeId(7), {"owner", 0, 60'000}};
  OwnerWatch watch_{store_, clock_};
};

TEST_F(BackupOwner, EndsAfterItsSilence) {
  EXPECT_EQ(await_end(), 76);
}

TEST_F(BackupOwner, GetsTimeToReturnFromAnOutage) {
  for (int looks = 0; looks < 30; ++looks, clock_.advance(2000))
    ASSERT_EQ(watch_.check_ended(claim_).error().code, Errc::busy);
  clock_.advance(3'600'000);  // an earlier request of the waiting node fails, just when a heartbeat is due
  EXPECT_EQ(await_end(), 14);
}

TEST_F(BackupOwner, LivesByItsClaimsAlsoIfTheirAnswersAreLost) {
  TestNode node(store_, clock_, Policy());
  clock_.advance(100'000);
  Ownership successor(store_, node.store(), {"new", 0, 60'000}, Ownership::Standing::starting);
  ASSERT_TRUE(successor.take_over().has_value());
  OwnerWatch waiting(store_, clock_);
  for (int seconds = 0; seconds < 600; seconds += 2, clock_.advance(2000)) {
    bool loses_answer = seconds < 300;
    store_.before_request = [&] {
      return std::exchange(loses_answer, false) ? MemoryStore::Fault::lose_response
                                                : MemoryStore::Fault::none;
    };
    ASSERT_TRUE(successor.renew().has_value()) << seconds;
    store_.before_request = nullptr;
    ASSERT_TRUE(waiting.check_ended(read_claim(store_).value()).has_error()) << seconds;
  }
}

TEST_F(BackupOwner, TakesItsOwnListOfPointsForNoConflict) {
  History history{.cluster = 5};
  HistoryPlace place;
  store_.before_write = [&](const std::string&) {  // the first of two equal requests arrives
    const auto keeps_this_closure = std::exchange(store_.before_write, nullptr);
    HistoryPlace same;
    return write_complete_history(store_, history, same);
  };
  EXPECT_TRUE(write_complete_history(store_, history, place).has_value());
  EXPECT_EQ(place.sequence, 1u);
}

}  // namespace
}  // namespace sluice::backup::testing
