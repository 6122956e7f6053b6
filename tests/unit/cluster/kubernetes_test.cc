#include "cluster/lease/kubernetes.h"

#include <gtest/gtest.h>

#include <cstdlib>
#include <fstream>
#include <future>
#include <string>
#include <thread>

#include "tests/support/fake_kubernetes.h"
#include "tests/support/temp_dir.h"
#include "tests/support/timing.h"
#include "tests/unit/cluster/lease_conformance.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;
using test::TempDir;
using testing::FakeKubernetes;

constexpr Duration kKubernetesPatience = seconds(40);

KubernetesLeaseOptions options_for(FakeKubernetes& kubernetes, Duration ttl) {
  KubernetesLeaseOptions options;
  options.kube_namespace = "prod";
  options.url = kubernetes.server().url();
  options.ttl = ttl;
  options.margin = LeaseStore::kMargin;
  options.poll_interval = milliseconds(20);
  return options;
}

class KubernetesTestStore final : public LeaseStore {
 public:
  std::unique_ptr<Leaser> leaser(Duration ttl) override {
    return make_kubernetes_leaser(options_for(kubernetes_, ttl)).value();
  }
  Duration shortest_ttl() const override { return milliseconds(400); }
  testing::FakeHttpServer& door() override { return kubernetes_.server(); }
  void restart() override { kubernetes_.server().disconnect(); }
  void forget() override { kubernetes_.remove_all(); }

 private:
  FakeKubernetes kubernetes_;
};

INSTANTIATE_TEST_SUITE_P(Kubernetes, LeaseConformance,
                         ::testing::Values(LeaseStoreKind{
                             "kubernetes", [] { return std::make_unique<KubernetesTestStore>(); }}));

class KubernetesTest : public ::testing::Test {
 protected:
  void write(const std::string& name, const std::string& text) const {
    std::ofstream(directory_.path() + "/" + name) << text;
  }
  std::unique_ptr<Leaser> leaser(const KubernetesLeaseOptions& options) {
    return make_kubernetes_leaser(options).value();
  }

  FakeKubernetes kubernetes_;
  TempDir directory_;
  KubernetesLeaseOptions options_ = options_for(kubernetes_, seconds(60));
  const PrimaryInfo self_{"node-1", "http://node-1:20202", Epoch(0)};
};

TEST_F(KubernetesTest, LeaseObjectIsReadableAndKeepsForeignMetadata) {
  // An administrator created the object with a custom label.
  kubernetes_.create(R"({"apiVersion":"coordination.k8s.io/v1","kind":"Lease",
                         "metadata":{"name":"sluice","labels":{"team":"data"},"annotations":{"a.b/c":"d"}}})");
  auto lease = leaser(options_)->acquire(self_, Epoch(6), deadline_in(kKubernetesPatience)).value();
  EXPECT_EQ(kubernetes_.show("sluice", "spec.holderIdentity"), R"("node-1")");
  EXPECT_EQ(kubernetes_.show("sluice", "spec.leaseDurationSeconds"), "60");
  EXPECT_EQ(kubernetes_.show("sluice", "spec.leaseTransitions"), "7");
  const std::string acquired = kubernetes_.show("sluice", "spec.acquireTime");
  const std::string renewed = kubernetes_.show("sluice", "spec.renewTime");
  EXPECT_EQ(acquired, renewed);
  std::this_thread::sleep_for(milliseconds(2));  // so that the time is another one
  ASSERT_TRUE(lease->renew(deadline_in(kKubernetesPatience)).has_value());
  EXPECT_EQ(kubernetes_.show("sluice", "spec.acquireTime"), acquired);
  EXPECT_GT(kubernetes_.show("sluice", "spec.renewTime"), renewed);
  ASSERT_TRUE(lease->release(deadline_in(kKubernetesPatience)).has_value());
  EXPECT_EQ(kubernetes_.show("sluice", "spec.holderIdentity"), R"("")");
  EXPECT_EQ(kubernetes_.show("sluice", "spec.leaseTransitions"), "7");
  EXPECT_EQ(kubernetes_.show("sluice", "metadata.labels"), R"({"team":"data"})");
  EXPECT_NE(kubernetes_.show("sluice", "metadata.annotations").find(R"("a.b/c":"d")"), std::string::npos);
}

TEST_F(KubernetesTest, ReloadsRotatedToken) {
  write("token", "first-secret\n");
  kubernetes_.set_token("first-secret");
  options_.token_file = directory_.path() + "/token";
  const auto leaser = this->leaser(options_);
  auto lease = leaser->acquire(self_, Epoch(0), deadline_in(kKubernetesPatience)).value();
  kubernetes_.set_token("second-secret");
  const auto refused = leaser->primary(deadline_in(kKubernetesPatience));
  ASSERT_TRUE(refused.has_error());
  EXPECT_EQ(refused.error().code, Errc::unavailable) << "the new one may be on its way";
  EXPECT_NE(refused.error().message.find(options_.token_file), std::string::npos) << refused.error().message;
  EXPECT_EQ(refused.error().message.find("secret"), std::string::npos) << refused.error().message;
  write("token", "second-secret\n");
  EXPECT_TRUE(lease->renew(deadline_in(kKubernetesPatience)).has_value());
  EXPECT_EQ(leaser->primary(deadline_in(kKubernetesPatience)).value()->hostname, "node-1");
}

TEST_F(KubernetesTest, ChangesAreWatchedNotPolled) {
  options_.poll_interval = seconds(30);
  const auto watcher = leaser(options_);
  auto seen = std::async(std::launch::async, [&] {
    return watcher->await_change(std::nullopt, deadline_in(kKubernetesPatience));
  });
  while (kubernetes_.watches() == 0) std::this_thread::sleep_for(milliseconds(1));
  const MonotonicTime begin = monotonic_now();
  const auto lease = leaser(options_)->acquire(self_, Epoch(0), deadline_in(kKubernetesPatience)).value();
  EXPECT_EQ(seen.get().value()->hostname, "node-1");
  EXPECT_ELAPSED_LT(monotonic_now() - begin, seconds(20));
}

TEST_F(KubernetesTest, RestartsExpiredWatch) {
  const auto watcher = leaser(options_);
  auto seen = std::async(std::launch::async, [&] {
    return watcher->await_change(std::nullopt, deadline_in(kKubernetesPatience));
  });
  for (int i = 1; i < 4; ++i) {
    while (kubernetes_.watches() < i) std::this_thread::sleep_for(milliseconds(1));
    kubernetes_.expire_watches();
  }
  const auto lease = leaser(options_)->acquire(self_, Epoch(0), deadline_in(kKubernetesPatience)).value();
  EXPECT_EQ(seen.get().value()->hostname, "node-1");
}

TEST_F(KubernetesTest, PollsWithoutWatchPermission) {
  kubernetes_.forbid("watch");
  const auto watcher = leaser(options_);
  auto seen = std::async(std::launch::async, [&] {
    return watcher->await_change(std::nullopt, deadline_in(kKubernetesPatience));
  });
  const auto lease = leaser(options_)->acquire(self_, Epoch(0), deadline_in(kKubernetesPatience)).value();
  EXPECT_EQ(seen.get().value()->hostname, "node-1");
}

TEST_F(KubernetesTest, ReportsMissingPermissions) {
  kubernetes_.forbid("create");
  const auto refused = leaser(options_)->acquire(self_, Epoch(0), deadline_in(kKubernetesPatience));
  ASSERT_TRUE(refused.has_error());
  EXPECT_EQ(refused.error().code, Errc::invalid_argument);
  EXPECT_NE(refused.error().message.find("may create Leases"), std::string::npos) << refused.error().message;
  options_.kube_namespace = "other";
  EXPECT_EQ(leaser(options_)->acquire(self_, Epoch(0), deadline_in(kKubernetesPatience)).error().code,
            Errc::invalid_argument);
}

TEST_F(KubernetesTest, DetectsInClusterConfiguration) {
  options_ = {};
  options_.service_account_dir = directory_.path();
  ::unsetenv("KUBERNETES_SERVICE_HOST");
  EXPECT_EQ(make_kubernetes_leaser(options_).error().code, Errc::invalid_argument);
  ::setenv("KUBERNETES_SERVICE_HOST", "::1", 1);
  ::setenv("KUBERNETES_SERVICE_PORT", "1", 1);
  EXPECT_EQ(make_kubernetes_leaser(options_).error().code, Errc::invalid_argument) << "no namespace";
  write("namespace", "prod");
  const auto pod = leaser(options_);
  const auto no_token = pod->primary(deadline_in(kKubernetesPatience));
  ASSERT_TRUE(no_token.has_error());
  EXPECT_NE(no_token.error().message.find(directory_.path() + "/token"), std::string::npos)
      << no_token.error().message;
  write("token", "secret");
  const auto nobody = pod->primary(deadline_in(kKubernetesPatience));
  ASSERT_TRUE(nobody.has_error());
  EXPECT_NE(nobody.error().message.find("https://[::1]:1/"), std::string::npos) << nobody.error().message;
  ::unsetenv("KUBERNETES_SERVICE_HOST");
  ::unsetenv("KUBERNETES_SERVICE_PORT");

  options_ = options_for(kubernetes_, seconds(60));
  options_.name = "Not a name";
  EXPECT_EQ(make_kubernetes_leaser(options_).error().code, Errc::invalid_argument);
}

}  // namespace
}  // namespace sluice::cluster
