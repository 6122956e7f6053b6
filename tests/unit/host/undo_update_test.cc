// Which start counts as an update, and what an undo of it returns.
#include "host/restore/undo_update.h"

#include <gmock/gmock.h>

#include "host/compose_project.h"
#include "host/versions.h"

namespace sluice::host {
namespace {

using backup::ApplicationVersion;
using backup::History;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::Pair;

constexpr std::int64_t kMinute = 60'000;

ApplicationVersion images(const std::string& web, const std::string& worker = "1") {
  return {{"p/web", {web, web, ""}}, {"p/worker", {worker, worker, ""}}};
}

/// Adds a point at which `version` runs, and lets it run for `minutes`.
void run(History& history, const ApplicationVersion& version, std::int64_t minutes = 60,
         bool precedes_start = true) {
  ASSERT_TRUE(history.add(
      {.time_ms = history.progress_ms + 1},
      {{"a", {static_cast<std::uint64_t>(history.progress_ms) + 1, backup::Version::State::present}}},
      {version, precedes_start}));
  history.progress_ms += minutes * kMinute;
}

History history_of(std::initializer_list<ApplicationVersion> versions) {
  History history;
  for (const ApplicationVersion& version : versions) run(history, version);
  return history;
}

std::vector<std::uint64_t> points_of_updates(const History& history) {
  std::vector<std::uint64_t> numbers;
  for (const backup::Update& update : history.updates) numbers.push_back(update.point);
  return numbers;
}

TEST(Updates, OnlyTheLastThreeOutliveTheRetention) {
  History history =
      history_of({images("1"), images("1"), images("2"), images("3"), images("4"), images("5")});
  run(history, images("5"), 3000 * 24 * 60);
  run(history, images("5"));
  history.thin_out();
  EXPECT_THAT(points_of_updates(history), ElementsAre(3, 4, 5));
  EXPECT_EQ(history.points.front().number, 3u);
  for (const backup::Update& update : history.updates) EXPECT_NE(history.find(update), nullptr);
}

TEST(Updates, ReturnToTheFormerVersionIsNoneButARepetitionIs) {
  History history = history_of({images("1"), images("2"), images("1")});
  EXPECT_THAT(points_of_updates(history), ElementsAre(1));
  run(history, images("2"));
  EXPECT_THAT(points_of_updates(history), ElementsAre(1, 3));
}

TEST(Updates, VersionThatMayHaveRunAlreadyGetsNoPoint) {
  History history = history_of({images("1")});
  run(history, images("2"), 60, false);
  run(history, images("2"));
  EXPECT_TRUE(history.updates.empty());
}

TEST(Updates, ServicesThatAreReplacedOneByOneMakeOneUpdate) {
  History history = history_of({images("1", "1")});
  run(history, images("2", "1"), 1);
  run(history, images("2", "2"));
  ASSERT_THAT(points_of_updates(history), ElementsAre(1));
  EXPECT_EQ(history.updates[0].to, images("2", "2"));
}

Container container(const std::string& service, const std::string& image, const std::string& state) {
  Container one{service + image, "p", service, state, 0};
  one.image = {image, image, ""};
  one.volumes = {"data"};
  return one;
}

TEST(ProjectVersion, CreatedContainerCountsOnlyOnceItsPredecessorHasStopped) {
  const ApplicationVersion recorded = images("1");
  EXPECT_EQ(
      project_version({container("web", "1", "running"), container("web", "2", "created")}, "data", recorded)
          .version,
      recorded);
  const auto record =
      project_version({container("web", "1", "exited"), container("web", "2", "created")}, "data", recorded);
  EXPECT_EQ(record.version, images("2"));
  EXPECT_TRUE(record.precedes_start);
  EXPECT_FALSE(project_version({container("web", "2", "exited")}, "data", recorded).precedes_start);
}

TEST(UpdatePlan, ReturnsEveryVolumeToItsOwnPoint) {
  const auto plan = plan_update_undo("a",
                                     {{"a", history_of({images("1"), images("2")})},
                                      {"b", history_of({images("1"), images("1"), images("2")})}},
                                     {}, false);
  ASSERT_TRUE(plan.has_value());
  EXPECT_THAT(plan->times_ms, ElementsAre(Pair("a", 1), Pair("b", 60 * kMinute + 1)));
}

TEST(UpdatePlan, NeedsForceForDataThatItCannotReturn) {
  const History updated = history_of({images("1"), images("2")});
  const std::map<std::string, History> with_new_volume{{"a", updated}, {"new", history_of({images("2")})}};
  EXPECT_THAT(plan_update_undo("a", with_new_volume, {}, false).error().message, HasSubstr("the volume new"));
  EXPECT_THAT(plan_update_undo("a", {{"a", updated}}, {"/srv/x"}, false).error().message,
              HasSubstr("/srv/x"));
  EXPECT_THAT(plan_update_undo("a", with_new_volume, {"/srv/x"}, true)->times_ms, ElementsAre(Pair("a", 1)));
  EXPECT_EQ(plan_update_undo("new", with_new_volume, {}, true).error().code, Errc::not_found);
}

TEST(UpdatePlan, NeverGoesBackToAnEarlierUpdate) {
  History missed = history_of({images("1"), images("2"), images("1")});
  run(missed, images("3"), 60, false);
  EXPECT_EQ(plan_update_undo("a", {{"a", missed}}, {}, true).error().code, Errc::not_found);
  const auto plan =
      plan_update_undo("b", {{"a", missed}, {"b", history_of({images("1"), images("3")})}}, {}, true);
  EXPECT_THAT(plan->times_ms, ElementsAre(Pair("b", 1)));
}

TEST(InstallCommand, HasNothingThatAShellWouldRun) {
  EXPECT_THAT(install_command({"gitea=1:1.2~rc+b1", "", "dpkg"}),
              HasSubstr("'gitea=1:1.2~rc+b1' && apt-mark hold gitea"));
  EXPECT_EQ(install_command({"gitea=1.2-1.el9", "", "rpm"}), "dnf downgrade gitea-1.2-1.el9");
  EXPECT_EQ(install_command({"-oDPkg::Pre-Invoke::=reboot", "", "dpkg"}), "");
  EXPECT_EQ(install_command({"gitea=1; reboot", "", "dpkg"}), "");
}

}  // namespace
}  // namespace sluice::host
