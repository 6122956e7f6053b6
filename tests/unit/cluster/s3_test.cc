#include "cluster/lease/s3.h"

#include <gtest/gtest.h>

#include <cstdlib>
#include <string>

#include "net/bucket/credentials.h"
#include "tests/support/fake_s3.h"
#include "tests/unit/cluster/lease_conformance.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;
using testing::Conditions;
using testing::FakeHttpServer;
using testing::FakeRequest;
using testing::FakeResponse;
using testing::FakeS3;

constexpr Duration kS3Patience = seconds(40);

/// Puts the keys of FakeS3 into the environment for its lifetime.
class FakeKeys {
 public:
  FakeKeys() {
    for (const char* name : {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"})
      before_[name] = net::environment(name);
    ::setenv("AWS_ACCESS_KEY_ID", FakeS3::kKeyId, 1);
    ::setenv("AWS_SECRET_ACCESS_KEY", FakeS3::kSecret, 1);
    ::unsetenv("AWS_SESSION_TOKEN");
  }
  ~FakeKeys() {
    for (const auto& [name, value] : before_) {
      ::unsetenv(name.c_str());
      if (!value.empty()) ::setenv(name.c_str(), value.c_str(), 1);
    }
  }

 private:
  std::map<std::string, std::string> before_;
};

S3LeaseOptions options_for(FakeS3& s3, Duration ttl) {
  S3LeaseOptions options;
  options.bucket.bucket = "bucket";
  options.bucket.region = "eu-test-1";
  options.bucket.endpoint = s3.server().url();
  options.ttl = ttl;
  options.margin = LeaseStore::kMargin;
  options.poll_interval = milliseconds(20);
  return options;
}

class S3TestStore final : public LeaseStore {
 public:
  std::unique_ptr<Leaser> leaser(Duration ttl) override {
    return make_s3_leaser(options_for(s3_, ttl)).value();
  }
  Duration shortest_ttl() const override { return milliseconds(400); }
  testing::FakeHttpServer& door() override { return s3_.server(); }
  void restart() override { s3_.server().disconnect(); }
  void forget() override { s3_.remove_all(); }

 private:
  FakeKeys keys_;
  FakeS3 s3_;
};

INSTANTIATE_TEST_SUITE_P(S3, LeaseConformance,
                         ::testing::Values(LeaseStoreKind{"s3",
                                                          [] { return std::make_unique<S3TestStore>(); }}));

class S3Test : public ::testing::Test {
 protected:
  Result<std::unique_ptr<Lease>> acquire() {
    auto leaser = make_s3_leaser(options_);
    if (leaser.has_error()) return std::move(leaser).error();
    return (*leaser)->acquire({"node-1", "http://node-1", Epoch(0)}, Epoch(0), deadline_in(kS3Patience));
  }

  FakeKeys keys_;
  FakeS3 s3_;
  S3LeaseOptions options_ = options_for(s3_, seconds(60));
};

TEST_F(S3Test, FirstAcquisitionSurvivesAClosedConnectionAtEveryRequest) {
  for (int skipped = 0; skipped < 7; ++skipped) {
    s3_.remove_all();
    s3_.server().set_fault(testing::HttpFault::lose_answer, 1, skipped);
    const auto lease = acquire();
    EXPECT_TRUE(lease.has_value()) << skipped << ": " << lease.error().message;
  }
}

TEST_F(S3Test, WritesHaveTheBackupsHeadersAndAskForOneRegion) {
  std::atomic<bool> has_headers = false;
  const FakeHttpServer server([&has_headers](const FakeRequest& request) {
    has_headers = request.headers.contains("x-tigris-consistent") &&
                  request.headers.contains("x-amz-server-side-encryption");
    return FakeResponse{.status = 403, .body = {}, .headers = {}, .more = {}};
  });
  options_.bucket.endpoint = server.url();
  options_.object_headers["x-amz-server-side-encryption"] = "aws:kms";
  EXPECT_TRUE(acquire().has_error());
  EXPECT_TRUE(has_headers);
}

TEST_F(S3Test, FindsRegionAndEndpointInTheEnvironment) {
  ::setenv("AWS_REGION", std::exchange(options_.bucket.region, "").c_str(), 1);
  ::setenv("AWS_ENDPOINT_URL", std::exchange(options_.bucket.endpoint, "").c_str(), 1);
  const auto lease = acquire();
  ::unsetenv("AWS_REGION");
  ::unsetenv("AWS_ENDPOINT_URL");
  EXPECT_TRUE(lease.has_value()) << lease.error().message;
}

TEST_F(S3Test, RefusesAStoreWithoutConditionalWrites) {
  for (const Conditions conditions :
       {Conditions::none, Conditions::only_new, Conditions::no_match, Conditions::refused}) {
    s3_.set_conditions(conditions);
    const auto lease = acquire();
    ASSERT_TRUE(lease.has_error()) << static_cast<int>(conditions);
    EXPECT_EQ(lease.error().code, Errc::unsupported) << lease.error().message;
    EXPECT_NE(lease.error().message.find("conditional writes"), std::string::npos) << lease.error().message;
    EXPECT_EQ(s3_.content("sluice/lease.json"), "");
  }
  s3_.set_conditions(Conditions::all);
  EXPECT_TRUE(acquire().has_value());
  EXPECT_NE(s3_.content("sluice/lease.json"), "");
}

TEST_F(S3Test, RetriesConflicts) {
  s3_.conflict_next(3);
  const auto lease = acquire();
  ASSERT_TRUE(lease.has_value()) << lease.error().message;
  s3_.conflict_next(3);
  EXPECT_TRUE((*lease)->renew(deadline_in(kS3Patience)).has_value());
  s3_.conflict_next(3);
  EXPECT_TRUE((*lease)->release(deadline_in(kS3Patience)).has_value());
  EXPECT_NE(s3_.content("sluice/lease.json").find(R"("epoch":1)"), std::string::npos) << "never deleted";
}

TEST_F(S3Test, BucketInTheHostName) {
  const std::string url = s3_.server().url();
  options_.bucket.endpoint = "http://localhost" + url.substr(url.rfind(':')) + "/";
  options_.bucket.path_style = false;
  options_.path = "/a/b/";
  ::setenv("no_proxy", "localhost", 1);
  const auto lease = acquire();
  ASSERT_TRUE(lease.has_value()) << lease.error().message;
  EXPECT_NE(s3_.content("a/b/lease.json"), "");
}

TEST_F(S3Test, KeysFromTheEnvironment) {
  for (const char* name : {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"})
    ::unsetenv(name);
  ::setenv("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent", 1);
  ::setenv("AWS_EC2_METADATA_DISABLED", "true", 1);
  EXPECT_EQ(acquire().error().code, Errc::invalid_argument);
  ::setenv("AWS_ACCESS_KEY_ID", FakeS3::kKeyId, 1);
  ::setenv("AWS_SECRET_ACCESS_KEY", FakeS3::kSecret, 1);
  ::setenv("AWS_SESSION_TOKEN", "token-of/a+session==", 1);
  s3_.set_session_token("token-of/a+session==");
  const auto lease = acquire();
  EXPECT_TRUE(lease.has_value()) << lease.error().message;
}

TEST_F(S3Test, ErrorsOmitSecrets) {
  ::setenv("AWS_SESSION_TOKEN", "token-of-a-session", 1);
  s3_.set_session_token("another");
  const auto lease = acquire();
  ASSERT_TRUE(lease.has_error());
  const std::string& message = lease.error().message;
  EXPECT_NE(message.find("SignatureDoesNotMatch: another session token"), std::string::npos) << message;
  EXPECT_EQ(message.find("token-of-a-session"), std::string::npos) << message;
  EXPECT_EQ(message.find(FakeS3::kSecret), std::string::npos) << message;

  s3_.set_session_token("");
  ::unsetenv("AWS_SESSION_TOKEN");
  ::setenv("AWS_SECRET_ACCESS_KEY", "wrong", 1);
  EXPECT_NE(acquire().error().message.find("the signature does not match"), std::string::npos);
}

TEST_F(S3Test, ReportsInvalidOptions) {
  const S3LeaseOptions right = options_;
  options_.bucket.bucket = "missing";
  EXPECT_NE(acquire().error().message.find("NoSuchBucket"), std::string::npos);
  for (const char* path : {"a b", "../x", "a/./b", "%41"}) {
    options_ = right;
    options_.path = path;
    EXPECT_EQ(acquire().error().code, Errc::invalid_argument) << path;
  }
  for (const char* endpoint :
       {"ftp://s3.example.com", "https://key:secret@s3.example.com", "https://a/b?c"}) {
    options_ = right;
    options_.bucket.endpoint = endpoint;
    EXPECT_EQ(acquire().error().code, Errc::invalid_argument) << endpoint;
  }
}

}  // namespace
}  // namespace sluice::cluster
