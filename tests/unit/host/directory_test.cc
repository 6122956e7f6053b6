#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "host/directory_survey.h"
#include "tests/support/temp_dir.h"
#include "tests/unit/host/faults.h"

namespace sluice::host {
namespace {

namespace fs = std::filesystem;
using testing::UnorderedElementsAre;

TEST(NewProtectedDirectory, IsRefusedIfItsDataDirectoryCannotBeListed) {
  const test::TempDir top;
  std::filesystem::create_directory(top.file("app"));
  EXPECT_TRUE(ProtectedDirectory(top.file("app"), top.file("data")).check_is_new().has_value());
  std::filesystem::create_symlink("data", top.file("data"));
  EXPECT_TRUE(ProtectedDirectory(top.file("app"), top.file("data")).check_is_new().has_error());
}

TEST(DirectorySurvey, FindsWhatAMountWouldChange) {
  const test::TempDir top;
  const std::string app = top.file("app");
  for (const char* name : {"/app.db", "/app.db-wal", "/photo", "/sub/twin", "/sub/.lag", "/.lag", "/tool"})
    put(app + name, "content");
  fs::create_hard_link(app + "/app.db", top.file("copy.db"));
  fs::create_hard_link(app + "/photo", top.file("photo"));
  fs::create_hard_link(app + "/sub/twin", app + "/twin");
  fs::create_symlink("../../photo", app + "/sub/out");
  fs::create_symlink(app + "/photo", app + "/sub/in");
  fs::permissions(app + "/tool", fs::perms::owner_all | fs::perms::set_uid);

  const DirectorySurvey survey = survey_directory(app, {app, top.file("data")}).value();
  EXPECT_THAT(survey.linked_databases, UnorderedElementsAre(app + "/app.db"));
  EXPECT_THAT(survey.linked_outside, UnorderedElementsAre(app + "/app.db", app + "/photo"));
  EXPECT_THAT(survey.pointing_outside, UnorderedElementsAre(app + "/sub/out"));
  EXPECT_THAT(survey.reserved_names, UnorderedElementsAre(app + "/.lag"));
  EXPECT_THAT(survey.privileged, UnorderedElementsAre(app + "/tool"));
}

}  // namespace
}  // namespace sluice::host
