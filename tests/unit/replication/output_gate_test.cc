#include "replication/output_gate.h"

#include <gtest/gtest.h>

namespace sluice::replication {
namespace {

class OutputGateTest : public ::testing::Test {
 protected:
  using Outcome = std::shared_ptr<std::optional<Result<void>>>;

  Outcome wait(std::optional<OutputGate::Generation> since) {
    auto outcome = std::make_shared<std::optional<Result<void>>>();
    *outcome = gate_.wait(since, this, [outcome](const Result<void>& later) { *outcome = later; });
    return outcome;
  }
  Outcome wait() { return wait(gate_.generation()); }
  static bool has_passed(const Outcome& outcome) { return *outcome && (*outcome)->has_value(); }
  static bool has_failed(const Outcome& outcome, Errc code) {
    return *outcome && (*outcome)->has_error() && (*outcome)->error().code == code;
  }

  OutputGate gate_;
};

TEST_F(OutputGateTest, ReplicaWaitsOnlyForWhatItHadShown) {
  gate_.end_doubt(true);
  EXPECT_TRUE(has_passed(wait()));
  gate_.show(10);
  const Outcome first = wait();
  gate_.show(20);
  const Outcome second = wait();
  gate_.conclude(15, {});
  EXPECT_TRUE(has_passed(first));
  EXPECT_FALSE(*second);
  gate_.conclude(25, {});
  EXPECT_TRUE(has_passed(second));
  gate_.show(22);
  EXPECT_FALSE(*wait()) << "a confirmation must not cover content that arrives later";
}

TEST_F(OutputGateTest, FailedConfirmationCanBeFollowedByASuccess) {
  gate_.end_doubt(true);
  gate_.show(10);
  const Outcome first = wait();
  gate_.conclude(10, make_error(Errc::deadline, ""));
  EXPECT_TRUE(has_failed(first, Errc::deadline));
  const Outcome second = wait();
  EXPECT_FALSE(*second);
  gate_.conclude(10, {});
  EXPECT_TRUE(has_passed(second));
}

TEST_F(OutputGateTest, RequestThatOverlapsADoubtNeverPasses) {
  gate_.end_doubt(true);
  const auto before = gate_.generation();
  gate_.show(10);
  const Outcome waiting = wait();
  gate_.end_source();
  EXPECT_TRUE(has_failed(waiting, Errc::stale_epoch));
  const auto during = gate_.generation();
  gate_.end_doubt(true);
  gate_.conclude(10, {});
  EXPECT_TRUE(has_failed(wait(before), Errc::stale_epoch));
  EXPECT_TRUE(has_failed(wait(during), Errc::stale_epoch));
  EXPECT_TRUE(has_passed(wait()));
}

TEST_F(OutputGateTest, ConfirmedReplicaKeepsAnsweringWithoutAPrimary) {
  gate_.end_doubt(true);
  const auto before = gate_.generation();
  gate_.show(10);
  gate_.conclude(10, {});
  gate_.end_source();
  EXPECT_TRUE(has_passed(wait(before)));
}

TEST_F(OutputGateTest, PrimaryChecksForEveryWait) {
  int requests = 0;
  gate_.lead([&requests] { ++requests; });
  const Outcome first = wait();
  const OutputGate::Sequence round = gate_.shown();
  const Outcome second = wait();
  gate_.conclude(round, {});
  EXPECT_EQ(requests, 2);
  EXPECT_TRUE(has_passed(first));
  EXPECT_FALSE(*second);
  gate_.end_leading(false);
  EXPECT_TRUE(has_failed(second, Errc::stale_epoch));
}

TEST_F(OutputGateTest, HandoffWithDurableCommitsKeepsTheGeneration) {
  gate_.lead([] {});
  const auto before = gate_.generation();
  const Outcome waiting = wait();
  gate_.end_leading(true);
  EXPECT_TRUE(has_passed(waiting));
  EXPECT_TRUE(has_passed(wait(before)));
}

}  // namespace
}  // namespace sluice::replication
