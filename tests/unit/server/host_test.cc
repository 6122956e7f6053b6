// Tests parts of `sluice protect` and of the volumes that need no systemd.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "host/protected_directory.h"
#include "process/services.h"
#include "server/backup/backup_api.h"
#include "tests/support/temp_dir.h"

namespace sluice::host {
namespace {

/// Puts a systemctl on the path whose `stop` is cancelled, as by a socket with a waiting client.
class CancelledStop : public testing::Test {
 protected:
  void SetUp() override { ::setenv("PATH", (directory_.path() + ":" + path_).c_str(), 1); }
  void TearDown() override { ::setenv("PATH", path_.c_str(), 1); }

  Result<void> stop_with_state(const std::string& state) const {
    std::ofstream(directory_.file("systemctl"))
        << "#!/bin/sh\n[ $1 = show ] && exec echo ActiveState=" << state
        << "\necho Job canceled >&2; exit 1\n";
    std::filesystem::permissions(directory_.file("systemctl"), std::filesystem::perms::owner_all);
    return stop_services({"app.service"});
  }

  test::TempDir directory_;
  const std::string path_ = std::getenv("PATH");
};

TEST_F(CancelledStop, SucceedsOnlyIfTheServiceIsDown) {
  EXPECT_TRUE(stop_with_state("inactive").has_value());
  EXPECT_TRUE(stop_with_state("failed").has_value());
  EXPECT_TRUE(stop_with_state("active").has_error());
  EXPECT_TRUE(stop_with_state("deactivating").has_error());
}

TEST(NewProtectedDirectory, IsRefusedIfItsDataDirectoryCannotBeListed) {
  const test::TempDir top;
  std::filesystem::create_directory(top.file("app"));
  EXPECT_TRUE(ProtectedDirectory(top.file("app"), top.file("data")).check_is_new().has_value());
  std::filesystem::create_symlink("data", top.file("data"));
  EXPECT_TRUE(ProtectedDirectory(top.file("app"), top.file("data")).check_is_new().has_error());
}

TEST(UploadOfAVolume, NeedsResultsWithoutAnError) {
  EXPECT_TRUE(server::check_backup_results(R"({"results":[{"url":"s3://b","name":"a.db"}]})").has_value());
  for (const char* answer :
       {"", "{}", "<html>", R"({"results":7})", R"({"results":[{"name":"a.db"},{"error":"denied"}]})"})
    EXPECT_TRUE(server::check_backup_results(answer).has_error()) << answer;
}

}  // namespace
}  // namespace sluice::host
