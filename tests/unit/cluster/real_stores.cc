// Runs the conformance suite against a Consul, MinIO or Kubernetes API server that
// tests/integration/cluster/lease_stores_test.py has started. Each test uses its own key.
#include <cstdlib>

#include "base/check.h"
#include "cluster/lease/consul.h"
#include "cluster/lease/kubernetes.h"
#include "cluster/lease/lease_document.h"
#include "cluster/lease/s3.h"
#include "net/bucket/bucket_client.h"
#include "tests/unit/cluster/lease_conformance.h"
#include "tests/unit/cluster/relay.h"

namespace sluice::cluster {
namespace {

std::string setting(const std::string& name) {
  const char* const value = std::getenv(("SLUICE_STORE_" + name).c_str());
  return value != nullptr ? value : "";
}

class RealStore : public LeaseStore {
 public:
  Duration shortest_ttl() const override { return std::chrono::milliseconds(400); }
  testing::FakeHttpServer& door() override { return door_; }
  void restart() override { door_.disconnect(); }

 protected:
  template <class Options>
  static Options timing(Duration ttl) {
    Options options;
    options.ttl = ttl;
    options.margin = kMargin;
    options.poll_interval = std::chrono::milliseconds(20);
    return options;
  }
  testing::FakeResponse send(testing::FakeRequest request) const {
    net::HttpClientOptions options;
    options.ca_file = setting("CA_FILE");
    if (!setting("TOKEN").empty()) request.headers["authorization"] = "Bearer " + setting("TOKEN");
    return relay(request, setting("URL"), request.query.contains("watch"), options);
  }
  void remove(const std::string& path) const {
    CHECK(send({"DELETE", path, {}, {}, "", [] { return true; }}).status < 500);
  }

  const std::string key_ = "test-" + random_nonce();

 private:
  testing::FakeHttpServer door_{[this](const testing::FakeRequest& request) { return send(request); }};
};

class RealConsul final : public RealStore {
  std::unique_ptr<Leaser> leaser(Duration ttl) override {
    auto options = timing<ConsulLeaseOptions>(ttl);
    options.url = door().url();
    options.key = key_;
    return make_consul_leaser(options).value();
  }
  void forget() override {
    for (const char* suffix : {"", "/record"}) remove("/v1/kv/" + key_ + suffix);
  }
};

class RealKubernetes final : public RealStore {
  std::unique_ptr<Leaser> leaser(Duration ttl) override {
    auto options = timing<KubernetesLeaseOptions>(ttl);
    options.url = door().url();
    options.kube_namespace = "default";
    options.name = key_;
    return make_kubernetes_leaser(options).value();
  }
  void forget() override {
    for (const char* suffix : {"", "-record"})
      remove("/apis/coordination.k8s.io/v1/namespaces/default/leases/" + key_ + suffix);
  }
};

class RealMinio final : public RealStore {
  std::unique_ptr<Leaser> leaser(Duration ttl) override {
    auto options = timing<S3LeaseOptions>(ttl);
    options.bucket.endpoint = door().url();
    options.bucket.bucket = setting("BUCKET");
    options.path = key_;
    return make_s3_leaser(options).value();
  }
  void forget() override {
    net::BucketOptions options;
    options.bucket = setting("BUCKET");
    options.endpoint = setting("URL");
    const auto client = net::BucketClient::create(options).value();
    for (const char* object : {"/lease.json", "/record"}) {
      net::BucketRequest request{"DELETE", key_ + object};
      CHECK(client->send(request, deadline_in(std::chrono::seconds(40))).value().status == 204);
    }
  }
  bool renewal_recreates_the_lease() const override { return true; }  // If-Match accepts a missing object
};

std::vector<LeaseStoreKind> started_store() {
  std::vector<LeaseStoreKind> kinds = {{"consul", [] { return std::make_unique<RealConsul>(); }},
                                       {"kubernetes", [] { return std::make_unique<RealKubernetes>(); }},
                                       {"s3", [] { return std::make_unique<RealMinio>(); }}};
  std::erase_if(kinds, [](const LeaseStoreKind& kind) { return kind.name != setting("TYPE"); });
  return kinds;
}

INSTANTIATE_TEST_SUITE_P(Real, LeaseConformance, ::testing::ValuesIn(started_store()));

}  // namespace
}  // namespace sluice::cluster
