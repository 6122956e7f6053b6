#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "api/alerter.h"
#include "api/protection.h"
#include "server/overview/node_probe.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice {
namespace {

using std::chrono::minutes;
using std::chrono::seconds;
using ::testing::StartsWith;

Problem problem_of_kind(ProblemKind kind, std::string message = "", std::string node_id = "") {
  return {kind, Severity::error, std::move(message), "", std::move(node_id)};
}

class AlertRulesTest : public ::testing::Test {
 protected:
  /// Looks every ten seconds. Returns "+" for each success and "-" for each failure.
  std::string pass(Duration time, const std::vector<ProblemKind>& kinds) {
    std::string signals;
    for (const MonotonicTime end = now_ + time; now_ < end; now_ += seconds(10)) {
      std::vector<Problem> problems;
      for (const ProblemKind kind : kinds)
        problems.push_back(problem_of_kind(kind, std::to_string(++changing_number_)));
      const AlertRules::Signal signal = rules_.decide(problems, now_);
      if (signal != AlertRules::Signal::none) signals += signal == AlertRules::Signal::success ? "+" : "-";
    }
    return signals;
  }

  AlertRules rules_{minutes(5), {}};
  MonotonicTime now_ = MonotonicTime() + minutes(1);
  int changing_number_ = 0;
};

TEST_F(AlertRulesTest, ShortProblemsOnlyDelayTheHeartbeat) {
  for (int deploy = 0; deploy < 10; ++deploy) {
    EXPECT_EQ(pass(minutes(4), {}), "+");
    EXPECT_EQ(pass(seconds(110), {ProblemKind::application}), "");
    EXPECT_TRUE(rules_.reported().empty());
  }
}

TEST_F(AlertRulesTest, LastingProblemIsReportedAtEachIntervalAndAtEachChange) {
  EXPECT_EQ(pass(minutes(11), {ProblemKind::backup_failing}), "--");
  EXPECT_EQ(rules_.reported(), ProblemKeys{":backup_failing"});
  EXPECT_EQ(pass(minutes(3), {ProblemKind::backup_failing, ProblemKind::disk}), "-");
  EXPECT_EQ(rules_.reported().size(), 2u);
  EXPECT_EQ(pass(minutes(3), {}), "+");
  EXPECT_TRUE(rules_.reported().empty());
}

TEST_F(AlertRulesTest, ProblemThatKeepsChangingItsKindIsReported) {
  std::string signals;
  for (int i = 0; i < 2; ++i)
    signals += pass(seconds(40), {ProblemKind::disk}) + pass(seconds(40), {ProblemKind::mount});
  EXPECT_EQ(signals, "-");
}

TEST_F(AlertRulesTest, PastEventIsReportedOnceAndHidesNoLaterProblem) {
  EXPECT_EQ(pass(minutes(10), {ProblemKind::restore_points_lost}), "+-++");
  EXPECT_EQ(pass(minutes(3), {ProblemKind::restore_points_lost, ProblemKind::disk}), "-");
}

TEST_F(AlertRulesTest, FailedDeliveryIsRepeatedSoon) {
  EXPECT_EQ(pass(seconds(10), {}), "+");
  rules_.note_undelivered(now_);
  EXPECT_EQ(pass(minutes(1), {ProblemKind::alerts}), "+");
}

TEST(HeartbeatRequest, FollowsEachReceiver) {
  using enum AlertRules::Signal;
  EXPECT_EQ(heartbeat_request("https://h/ping/a/?create=1", failure, "x").url,
            "https://h/ping/a/fail?create=1");
  EXPECT_EQ(heartbeat_request("https://h/ping/a", failure, "x").body, "x");
  const std::string kuma = "https://h/api/push/a?status=up&msg=OK&ping=";
  EXPECT_EQ(heartbeat_request(kuma, success, "x").url, kuma);
  EXPECT_EQ(heartbeat_request(kuma, failure, "a&b").url, "https://h/api/push/a?status=down&msg=a%26b");
}

ClusterStatus backed_up(const std::string& name, std::int64_t lag_ms) {
  ClusterStatus status;
  status.instance = name;
  status.nodes = {{"1", "one", "", NodeState::ready, true}, {"2", "two", "", NodeState::ready}};
  status.backups = {{"s3://bucket", lag_ms}};
  return status;
}

TEST(Protection, DescribesTheWorstInstance) {
  std::vector instances{backed_up("a", 0), backed_up("b", 2500), ClusterStatus()};
  EXPECT_EQ(describe_protection(instances), "Protected: the bucket has everything up to 3 s ago");
  instances[0].problems = {problem_of_kind(ProblemKind::disk, "", "2"),
                           problem_of_kind(ProblemKind::application)};
  EXPECT_THAT(describe_protection(instances), StartsWith("Protected"))
      << "neither endangers the primary's data";
  instances[0].problems.push_back(problem_of_kind(ProblemKind::backup_failing, "", "1"));
  instances[0].backups[0].lag_ms = 600'000;
  EXPECT_EQ(describe_protection(instances),
            "At risk: the backup is failing; the changes of the last 11 min are not in the backup (a)");
}

TEST(Protection, PromisesNothingWithoutABackup) {
  ClusterStatus status = backed_up("a", 0);
  status.backups.clear();
  EXPECT_THAT(describe_protection({&status, 1}), StartsWith("At risk"));
  status.nodes[1].lag_ms = 5;
  EXPECT_THAT(describe_protection({&status, 1}), StartsWith("Replicated, without a backup"));
  status.nodes[0].state = NodeState::connected;
  EXPECT_THAT(describe_protection({&status, 1}), StartsWith("This node is only a copy"));
}

TEST(CanWriteData, NeedsOneDatabaseWithItsDirectory) {
  using storage::EntryType;
  const auto can_write = [](const storage::ManifestEntries& entries) {
    storage::Manifest manifest;
    storage::ManifestUpdate update;
    update.entries = entries;
    update.entries.try_emplace("", storage::ManifestEntry{EntryType::directory, 0, 0, 0755});
    manifest.apply(update);
    return server::can_write_data(manifest, {7, {8, 9}});
  };
  const storage::ManifestEntry own_directory{EntryType::directory, 7, 0, 0700};
  const storage::ManifestEntry shared{EntryType::database, 0, 9, 0660},
      foreign{EntryType::database, 6, 8, 0644};
  EXPECT_FALSE(can_write({}));
  EXPECT_TRUE(can_write({{"d", own_directory}}));
  EXPECT_FALSE(can_write({{"d", own_directory}, {"d/a.db", foreign}}));
  EXPECT_FALSE(can_write({{"d", own_directory}, {"a.db", shared}}));
  EXPECT_TRUE(can_write({{"d", own_directory}, {"d/a.db", foreign}, {"d/b.db", shared}}));
  EXPECT_FALSE(
      can_write({{"d", own_directory}, {"d/a.db", {EntryType::database, 0, 0, 0644}}, {"d/b.db", shared}}));
}

}  // namespace
}  // namespace sluice
