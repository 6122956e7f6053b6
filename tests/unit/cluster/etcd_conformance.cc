// Runs the conformance suite against a real etcd behind a proxy that delays, hangs and drops responses.
#include <condition_variable>
#include <deque>
#include <filesystem>
#include <iostream>
#include <mutex>
#include <thread>

#include "base/check.h"
#include "cluster/lease/etcd.h"
#include "net/http_client.h"
#include "tests/support/temp_dir.h"
#include "tests/unit/cluster/etcd_process.h"
#include "tests/unit/cluster/lease_conformance.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;
using testing::FakeHttpServer;
using testing::FakeRequest;
using testing::FakeResponse;

std::unique_ptr<net::HttpClient> make_client() {
  return *net::HttpClient::create({});
}

net::HttpRequest passed_on(const FakeRequest& request, const std::string& url) {
  net::HttpRequest result;
  result.method = request.method;
  result.url = url + request.path;
  result.body = request.body;
  return result;
}

/// Passes the lines of a streaming response from one thread to another.
class PassedStream {
 public:
  PassedStream(const net::HttpRequest& request, std::function<bool()> alive) : alive_(std::move(alive)) {
    thread_ = std::thread([this, request] {
      const auto ended = client_->stream(request, MonotonicTime::max(), [this](std::string_view line) {
        const std::lock_guard lock(mutex_);
        lines_.emplace_back(line);
        changed_.notify_one();
        return true;
      });
      const std::lock_guard lock(mutex_);
      ended_ = true;
      changed_.notify_one();
    });
  }
  ~PassedStream() {
    client_->cancel();
    thread_.join();
  }

  std::optional<std::string> next() {
    std::unique_lock lock(mutex_);
    while (lines_.empty()) {
      if (ended_ || !alive_()) return std::nullopt;
      changed_.wait_for(lock, milliseconds(5));
    }
    std::string line = lines_.front() + "\n";
    lines_.pop_front();
    return line;
  }

 private:
  const std::function<bool()> alive_;
  const std::unique_ptr<net::HttpClient> client_ = make_client();
  std::mutex mutex_;
  std::condition_variable changed_;
  std::deque<std::string> lines_;
  bool ended_ = false;
  std::thread thread_;
};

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

  FakeResponse pass(const FakeRequest& request) {
    if (request.path == "/v3/watch") {
      FakeResponse response;
      auto stream = std::make_shared<PassedStream>(passed_on(request, server_->url()), request.alive);
      response.more = [stream] { return stream->next(); };
      return response;
    }
    const auto answer =
        client_->send(passed_on(request, server_->url()), std::chrono::steady_clock::now() + seconds(40));
    return answer.has_value() ? FakeResponse{answer->status, answer->body, {}, {}}
                              : FakeResponse{503, "", {}, {}};
  }

  const test::TempDir directory_{EtcdProcess::data_parent()};
  const std::unique_ptr<net::HttpClient> client_ = make_client();
  std::unique_ptr<EtcdProcess> server_;
  FakeHttpServer door_{[this](const FakeRequest& request) { return pass(request); }};
};

INSTANTIATE_TEST_SUITE_P(Etcd, LeaseConformance,
                         ::testing::Values(LeaseStoreKind{"etcd",
                                                          [] { return std::make_unique<EtcdStore>(); }}));

}  // namespace
}  // namespace sluice::cluster
