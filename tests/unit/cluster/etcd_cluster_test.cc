// Tests member failures in a real three-member etcd cluster with TLS, client certificates and passwords.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <array>
#include <boost/json.hpp>
#include <cstdlib>
#include <future>
#include <memory>
#include <thread>

#include "cluster/lease/etcd.h"
#include "net/http_client.h"
#include "tests/support/temp_dir.h"
#include "tests/support/timing.h"
#include "tests/unit/cluster/etcd_process.h"

namespace sluice::cluster {
namespace {

namespace json = boost::json;
using std::chrono::milliseconds;
using std::chrono::seconds;
using ::testing::AnyOf;
using ::testing::HasSubstr;
using ::testing::Not;

constexpr Duration kEtcdPatience = seconds(50);
constexpr int kMembers = 3;

MonotonicTime now() {
  return std::chrono::steady_clock::now();
}
class EtcdClusterTest : public ::testing::Test {
 protected:
  void SetUp() override {
    make_certificate("server");
    make_certificate("client");
    ASSERT_EQ(std::system(
                  ("cat " + file("server.pem") + " " + file("client.pem") + " > " + file("all.pem")).c_str()),
              0);
    net::HttpClientOptions options;
    options.ca_file = file("server.pem");
    options.cert_file = file("client.pem");
    options.key_file = file("client.key");
    http_ = *net::HttpClient::create(options);
    start_members();
    protect();
  }

  std::string file(const std::string& name) const { return directory_.file(name); }

  /// Signed by itself, so it is its own authority. Without a common name: while passwords are on, etcd's JSON
  /// gateway refuses clients that have one.
  void make_certificate(const std::string& name) const {
    const std::string command =
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /O=" + name +
        " -addext subjectAltName=IP:127.0.0.1 -keyout " + file(name + ".key") + " -out " +
        file(name + ".pem") + " 2>" + file("openssl.log");
    ASSERT_EQ(std::system(command.c_str()), 0);
  }

  void start_members() {
    const MonotonicTime deadline = deadline_in(kEtcdPatience);
    for (;;) {
      std::vector<EtcdProcess::Options> options(kMembers);
      std::string cluster;
      for (int i = 0; i < kMembers; ++i) {
        options[i].name = "m" + std::to_string(i);
        options[i].scheme = "https";
        options[i].client_port = EtcdProcess::free_port();
        options[i].peer_port = EtcdProcess::free_port();
        options[i].data_dir = file(options[i].name + "-" + std::to_string(options[i].peer_port));
        options[i].arguments = {"--cert-file",
                                file("server.pem"),
                                "--key-file",
                                file("server.key"),
                                "--client-cert-auth",
                                "--trusted-ca-file",
                                file("all.pem"),
                                "--auth-token-ttl",
                                "1",
                                "--bcrypt-cost",
                                "4"};
        cluster += options[i].name + "=http://127.0.0.1:" + std::to_string(options[i].peer_port) +
                   (i < 2 ? "," : "");
      }
      for (int i = 0; i < kMembers; ++i) {
        options[i].cluster = cluster;
        members_[i] = std::make_unique<EtcdProcess>(options[i]);
        members_[i]->start();
      }
      bool ended = false;  // a port was taken in between
      while (!ended && !healthy()) {
        ASSERT_LT(now(), deadline) << members_[0]->log();
        std::this_thread::sleep_for(milliseconds(20));
        for (const auto& member : members_) ended = ended || member->ended();
      }
      if (!ended) return;
      ASSERT_LT(now(), deadline) << members_[0]->log();
    }
  }

  bool healthy() const {
    for (const auto& member : members_) {
      net::HttpRequest request;
      request.url = member->url() + "/health";
      const auto answer = http_->send(request, deadline_in(seconds(5)));
      if (answer.has_error() || answer->status != 200) return false;
    }
    return true;
  }

  json::object call(const EtcdProcess& member, const std::string& method, const json::object& body) const {
    net::HttpRequest request;
    request.method = "POST";
    request.url = member.url() + "/v3/" + method;
    request.body = json::serialize(body);
    const auto answer = http_->send(request, deadline_in(kEtcdPatience));
    if (answer.has_error()) {
      ADD_FAILURE() << answer.error().message;
      return {};
    }
    EXPECT_EQ(answer->status, 200) << method << ": " << answer->body;
    return json::parse(answer->body).as_object();
  }

  void protect() const {
    const EtcdProcess& member = *members_[0];
    const std::string begin = "c2x1aWNlL3ByaW1hcnk=";  // keys with the prefix "sluice/primary"
    const std::string end = "c2x1aWNlL3ByaW1hcno=";
    call(member, "auth/user/add", {{"name", "root"}, {"password", "root"}});
    call(member, "auth/user/grant", {{"user", "root"}, {"role", "root"}});
    call(member, "auth/role/add", {{"name", "sluice"}});
    const json::object permission = {{"permType", "READWRITE"}, {"key", begin}, {"range_end", end}};
    call(member, "auth/role/grant", {{"name", "sluice"}, {"perm", permission}});
    call(member, "auth/user/add", {{"name", "node"}, {"password", "hidden"}});
    call(member, "auth/user/grant", {{"user", "node"}, {"role", "sluice"}});
    call(member, "auth/enable", {});
  }

  int leader() const {
    const json::object status = call(*members_[0], "maintenance/status", {});
    const json::string leader = status.at("leader").as_string();
    for (int i = 0; i < kMembers; ++i) {
      const json::object other = call(*members_[i], "maintenance/status", {});
      if (other.at("header").at("member_id").as_string() == leader) return i;
    }
    ADD_FAILURE() << "no leader";
    return 0;
  }

  EtcdLeaseOptions options() const {
    EtcdLeaseOptions options;
    options.endpoints.clear();
    for (const auto& member : members_) options.endpoints.push_back(member->url());
    options.user = "node";
    options.password = "hidden";
    options.ca_file = file("server.pem");
    options.cert_file = file("client.pem");
    options.key_file = file("client.key");
    options.ttl = seconds(120);  // nothing expires here, however busy the machine
    return options;
  }

  const test::TempDir directory_{EtcdProcess::data_parent()};
  std::unique_ptr<net::HttpClient> http_;
  std::array<std::unique_ptr<EtcdProcess>, kMembers> members_;
};

template <class Call>
auto at_last(const Call& call) {
  const MonotonicTime deadline = deadline_in(kEtcdPatience);
  auto result = call();
  while (result.has_error() && now() < deadline) {
    std::this_thread::sleep_for(milliseconds(20));
    result = call();
  }
  EXPECT_TRUE(result.has_value()) << result.error().message;
  return result;
}

TEST_F(EtcdClusterTest, SurvivesLossOfEtcdLeader) {
  const auto first = *make_etcd_leaser(options());
  const auto second = *make_etcd_leaser(options());
  auto lease = at_last(
      [&] { return first->acquire({"a", "http://a", Epoch(0)}, Epoch(0), deadline_in(kEtcdPatience)); });
  ASSERT_TRUE(lease.has_value());
  const auto known = at_last([&] { return second->primary(deadline_in(kEtcdPatience)); });
  ASSERT_TRUE(known.has_value() && known->has_value());

  const int dead = leader();
  members_[dead]->kill();
  // Tokens have expired by now, or went with the leader.
  EXPECT_TRUE(at_last([&] { return (*lease)->renew(deadline_in(seconds(10))); }).has_value());
  auto seen = std::async(std::launch::async, [&] {
    return at_last([&] { return second->await_change(*known, deadline_in(kEtcdPatience)); });
  });
  EXPECT_TRUE(at_last([&] { return (*lease)->release(deadline_in(seconds(10))); }).has_value());
  EXPECT_EQ(*seen.get(), std::nullopt);
  const auto next = at_last(
      [&] { return second->acquire({"b", "http://b", Epoch(0)}, Epoch(0), deadline_in(seconds(10))); });
  ASSERT_TRUE(next.has_value());
  EXPECT_GT((*next)->epoch(), (*lease)->epoch());

  members_[(dead + 1) % kMembers]->kill();  // no majority any more
  const MonotonicTime begin = now();
  const auto renewed = (*next)->renew(begin + seconds(1));
  ASSERT_TRUE(renewed.has_error());
  EXPECT_THAT(renewed.error().code, AnyOf(Errc::deadline, Errc::unavailable)) << renewed.error().message;
  EXPECT_ELAPSED_LT(now(), begin + seconds(15));
}

TEST_F(EtcdClusterTest, ErrorsStateTheCause) {
  const auto error_with = [](const EtcdLeaseOptions& wrong) {
    const auto leaser = *make_etcd_leaser(wrong);
    const auto primary = leaser->primary(deadline_in(kEtcdPatience));
    EXPECT_TRUE(primary.has_error());
    const std::string message = primary.has_error() ? primary.error().to_string() : "";
    EXPECT_THAT(message, Not(HasSubstr("hidden")));
    EXPECT_THAT(message, HasSubstr("https://127.0.0.1:"));
    return message;
  };
  EtcdLeaseOptions wrong = options();
  wrong.password = "hidden, too";
  EXPECT_THAT(error_with(wrong), HasSubstr("user node: "));
  wrong = options();
  wrong.user = wrong.password = "";
  EXPECT_THAT(error_with(wrong), HasSubstr("user name is empty"));
  wrong = options();
  wrong.key = "other";
  EXPECT_THAT(error_with(wrong), HasSubstr("permission denied"));
  wrong = options();
  wrong.ca_file = wrong.cert_file;
  EXPECT_THAT(error_with(wrong), HasSubstr("certificate"));
  wrong = options();
  wrong.cert_file = wrong.key_file = "";
  EXPECT_THAT(error_with(wrong), HasSubstr("certificate"));
}

TEST(EtcdLeaseOptionsTest, AreChecked) {
  const auto code = [](const std::function<void(EtcdLeaseOptions&)>& change) {
    EtcdLeaseOptions options;
    change(options);
    const auto leaser = make_etcd_leaser(options);
    return leaser.has_error() ? std::optional<Errc>(leaser.error().code) : std::nullopt;
  };
  EXPECT_EQ(code([](auto&) {}), std::nullopt);
  EXPECT_EQ(code([](auto& options) { options.endpoints.clear(); }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& options) { options.key = ""; }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& options) { options.ttl = milliseconds(1500); }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& options) { options.margin = options.ttl / 2; }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& options) { options.password = "x"; }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& options) { options.cert_file = "x"; }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& options) { options.endpoints = {"localhost:2379"}; }), Errc::invalid_argument);
}

}  // namespace
}  // namespace sluice::cluster
