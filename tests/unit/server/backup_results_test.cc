#include <gtest/gtest.h>

#include "server/backup/backup_api.h"

namespace sluice::server {
namespace {

TEST(UploadOfAVolume, NeedsResultsWithoutAnError) {
  EXPECT_TRUE(check_backup_results(R"({"results":[{"url":"s3://b","name":"a.db"}]})").has_value());
  for (const char* answer :
       {"", "{}", "<html>", R"({"results":7})", R"({"results":[{"name":"a.db"},{"error":"denied"}]})"})
    EXPECT_TRUE(check_backup_results(answer).has_error()) << answer;
}

}  // namespace
}  // namespace sluice::server
