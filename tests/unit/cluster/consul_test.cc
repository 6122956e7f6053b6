// Consul's requests and refusals. real_stores.cc runs the conformance suite against a real server.
#include "cluster/lease/consul.h"

#include <gmock/gmock.h>

#include "tests/support/fake_http_server.h"

namespace sluice::cluster {
namespace {

using ::testing::HasSubstr;
using ::testing::Not;

Error error_of_a_read(const testing::FakeHttpServer::Handler& handler, const std::string& user_info) {
  const testing::FakeHttpServer server(handler);
  ConsulLeaseOptions options;
  options.url = "http://" + user_info + server.url().substr(7) + "/shared/ours";
  options.token = "from-environment";
  return make_consul_leaser(options).value()->primary(deadline_in(std::chrono::seconds(40))).error();
}

TEST(Consul, TokenAndPrefixOfTheUrl) {
  std::string seen;
  const auto refuse = [&seen](const testing::FakeRequest& request) {
    seen = request.path + " " + request.headers.at("x-consul-token");
    return testing::FakeResponse{403, "ACL not found", {}, {}};
  };
  const Error refused = error_of_a_read(refuse, ":hi%64den@");
  EXPECT_EQ(seen, "/v1/kv/shared/ours/sluice/primary hidden");
  EXPECT_THAT(refused.message, HasSubstr("key:write on the prefix shared/ours/sluice/primary"));
  EXPECT_THAT(refused.message, Not(HasSubstr("hidden")));
  error_of_a_read(refuse, "");
  EXPECT_THAT(seen, HasSubstr("from-environment"));
}

TEST(Consul, AnotherServerIsNotTakenForAFreeLease) {
  for (const int status : {200, 404}) {
    const auto page = [status](const testing::FakeRequest&) {
      return testing::FakeResponse{status, "<html>", {}, {}};
    };
    EXPECT_THAT(error_of_a_read(page, "").message, HasSubstr("check --consul"));
  }
}

TEST(Consul, OptionsAreChecked) {
  for (const auto& [url, key] :
       {std::pair{"nowhere", "k"}, {"http://c?x", "k"}, {"http://c", ""}, {"http://c", "/k"}}) {
    ConsulLeaseOptions options;
    options.url = url;
    options.key = key;
    EXPECT_TRUE(make_consul_leaser(options).has_error()) << url << " " << key;
  }
}

}  // namespace
}  // namespace sluice::cluster
