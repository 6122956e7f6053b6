// Runs the conformance suite against a real etcd behind a proxy that delays, hangs and drops responses.
#include <filesystem>
#include <iostream>
#include <thread>

#include "base/check.h"
#include "cluster/lease/etcd.h"
#include "net/http_client.h"
#include "tests/support/temp_dir.h"
#include "tests/unit/cluster/etcd_process.h"
#include "tests/unit/cluster/lease_conformance.h"
#include "tests/unit/cluster/relay.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;
using testing::FakeHttpServer;
using testing::FakeRequest;

class EtcdStore final : public LeaseStore {
 public:
  EtcdStore() { start(); }

  std::unique_ptr<Leaser> leaser(Duration ttl) override {
    EtcdLeaseOptions options;
    options.endpoints = {door_.url()};
    options.ttl = ttl;
    options.margin = kMargin;
    return *make_etcd_leaser(options);
  }
  Duration shortest_ttl() const override { return seconds(1); }
  FakeHttpServer& door() override { return door_; }
  void restart() override {
    server_->kill();
    start();
  }
  void forget() override {
    server_->kill();
    std::filesystem::remove_all(directory_.file("data"));
    start();
  }

 private:
  void start() {
    const MonotonicTime deadline = std::chrono::steady_clock::now() + seconds(40);
    net::HttpRequest health;
    for (;; std::this_thread::sleep_for(milliseconds(5))) {
      if (server_ == nullptr || server_->ended()) {
        EtcdProcess::Options options;
        options.client_port = EtcdProcess::free_port();
        options.peer_port = EtcdProcess::free_port();
        options.data_dir = directory_.file("data");
        // So that a lease may be as short as a second.
        options.arguments = {"--heartbeat-interval", "10", "--election-timeout", "100"};
        server_ = std::make_unique<EtcdProcess>(options);
        server_->start();
        health.url = server_->url() + "/health";
      }
      const auto answer = client_->send(health, deadline);
      if (answer.has_value() && answer->status == 200) return;
      if (std::chrono::steady_clock::now() < deadline) continue;
      std::cerr << server_->log();
      CHECK(!"etcd does not start");
    }
  }

  const test::TempDir directory_{EtcdProcess::data_parent()};
  const std::unique_ptr<net::HttpClient> client_ = *net::HttpClient::create({});
  std::unique_ptr<EtcdProcess> server_;
  FakeHttpServer door_{[this](const FakeRequest& request) {
    return relay(request, server_->url(), request.path == "/v3/watch");
  }};
};

TEST(EtcdHistory, IsCompactedUnlessAnotherProgramMayNeedIt) {
  EtcdStore store;
  const auto leaser = store.leaser(seconds(10));
  const auto call = [&store](const std::string& method, const std::string& body) {
    net::HttpRequest request;
    request.method = "POST";
    request.url = store.door().url() + "/v3/kv/" + method;
    request.body = body;
    return (*net::HttpClient::create({}))->send(request, deadline_in(seconds(30))).value().status;
  };
  std::string version;
  const auto write_records = [&](int count) {
    for (int i = 0; i < count; ++i)
      version = leaser->write_record({"{}", version}, deadline_in(seconds(30))).value();
    return version;
  };
  const auto is_kept = [&](const std::string& revision) {
    return call("range", R"({"key":"eA==","revision":")" + revision + "\"}") == 200;
  };
  const std::string first = write_records(1);
  const std::string later = write_records(20);
  EXPECT_FALSE(is_kept(first));
  ASSERT_EQ(call("put", R"({"key":"eA==","value":"eA=="})"), 200);
  write_records(40);
  EXPECT_TRUE(is_kept(later));
}

INSTANTIATE_TEST_SUITE_P(Etcd, LeaseConformance,
                         ::testing::Values(LeaseStoreKind{"etcd",
                                                          [] { return std::make_unique<EtcdStore>(); }}));

}  // namespace
}  // namespace sluice::cluster
