// Runs the conformance suite and Consul-specific tests against a strict fake of Consul.
#include "cluster/lease/consul.h"

#include <gmock/gmock.h>

#include <thread>

#include "tests/support/fake_consul.h"
#include "tests/unit/cluster/lease_conformance.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;
using testing::FakeConsul;
using ::testing::HasSubstr;
using ::testing::Not;

class ConsulStore final : public LeaseStore {
 public:
  std::unique_ptr<Leaser> leaser(Duration ttl) override {
    ConsulLeaseOptions options;
    options.url = consul_.server().url();
    options.ttl = ttl;
    options.margin = kMargin;
    options.lock_delay = milliseconds(50);
    return *make_consul_leaser(options);
  }
  Duration shortest_ttl() const override { return milliseconds(400); }
  testing::FakeHttpServer& door() override { return consul_.server(); }
  void restart() override { consul_.restart(); }
  void forget() override { consul_.forget(); }

 private:
  FakeConsul consul_{{.shortest_ttl = milliseconds(100), .token = ""}};
};

INSTANTIATE_TEST_SUITE_P(Consul, LeaseConformance,
                         ::testing::Values(LeaseStoreKind{"consul",
                                                          [] { return std::make_unique<ConsulStore>(); }}));

class ConsulTest : public ::testing::Test {
 protected:
  static MonotonicTime in(Duration time) { return std::chrono::steady_clock::now() + time; }

  ConsulLeaseOptions options() {
    ConsulLeaseOptions options;
    options.url = "http://:hi%64den@" + consul_.server().url().substr(7) + "/shared/ours";
    return options;
  }

  const PrimaryInfo self_{"a", "http://a:1", Epoch(0)};
  FakeConsul consul_{{.shortest_ttl = seconds(10), .token = "hidden"}};
};

TEST_F(ConsulTest, TokenAndPrefixOfTheUrl) {
  const auto leaser = *make_consul_leaser(options());
  const auto lease = leaser->acquire(self_, Epoch(0), in(seconds(40)));
  ASSERT_TRUE(lease.has_value()) << lease.error().message;

  ConsulLeaseOptions wrong = options();
  wrong.token = "hidden, too";
  const auto refused = (*make_consul_leaser(wrong))->primary(in(seconds(40)));
  ASSERT_TRUE(refused.has_error());
  EXPECT_EQ(refused.error().code, Errc::invalid_argument);
  EXPECT_THAT(refused.error().message, HasSubstr("key:write on the prefix shared/ours/sluice/primary"));
  EXPECT_THAT(refused.error().message, Not(HasSubstr("hidden")));

  wrong = options();
  wrong.key = "another";
  wrong.ttl = seconds(5);
  const auto short_ttl = (*make_consul_leaser(wrong))->acquire(self_, Epoch(0), in(seconds(40)));
  ASSERT_TRUE(short_ttl.has_error());
  EXPECT_EQ(short_ttl.error().code, Errc::invalid_argument);
  EXPECT_THAT(short_ttl.error().message, HasSubstr("Invalid Session TTL"));
}

TEST_F(ConsulTest, FollowsARaisedTtl) {
  const auto leaser = *make_consul_leaser(options());
  const auto lease = leaser->acquire(self_, Epoch(0), in(seconds(40)));
  ASSERT_TRUE(lease.has_value()) << lease.error().message;
  EXPECT_EQ((*lease)->renew_interval(), Duration(seconds(10)) / 3);
  consul_.raise_ttl(seconds(60));
  ASSERT_TRUE((*lease)->renew(in(seconds(40))).has_value());
  EXPECT_EQ((*lease)->renew_interval(), seconds(20));
  EXPECT_GT((*lease)->expires(), in(seconds(15)));
}

// The delay lets the primary detect the loss before another node can acquire the lease.
TEST_F(ConsulTest, DestroyedSessionBeginsTheLockDelay) {
  ConsulLeaseOptions delayed = options();
  delayed.lock_delay = seconds(60);
  const auto leaser = *make_consul_leaser(delayed);
  const auto lease = leaser->acquire(self_, Epoch(0), in(seconds(40)));
  ASSERT_TRUE(lease.has_value()) << lease.error().message;
  consul_.destroy_sessions();
  const auto renewed = (*lease)->renew(in(seconds(40)));
  ASSERT_TRUE(renewed.has_error());
  EXPECT_EQ(renewed.error().code, Errc::stale_epoch);
  const auto early = leaser->acquire(self_, Epoch(0), in(seconds(40)));
  ASSERT_TRUE(early.has_error());
  EXPECT_EQ(early.error().code, Errc::busy);
  EXPECT_THAT(early.error().message, HasSubstr("lock delay"));
}

TEST_F(ConsulTest, NoticesARemovedKey) {
  const auto leaser = *make_consul_leaser(options());
  const auto lease = leaser->acquire(self_, Epoch(0), in(seconds(40)));
  ASSERT_TRUE(lease.has_value()) << lease.error().message;
  consul_.remove("shared/ours/sluice/primary");
  const auto renewed = (*lease)->renew(in(seconds(40)));
  ASSERT_TRUE(renewed.has_error());
  EXPECT_EQ(renewed.error().code, Errc::stale_epoch) << renewed.error().message;
}

TEST_F(ConsulTest, OptionsAreChecked) {
  const auto code = [this](const std::function<void(ConsulLeaseOptions&)>& change) {
    ConsulLeaseOptions changed = options();
    change(changed);
    const auto leaser = make_consul_leaser(changed);
    return leaser.has_error() ? std::optional<Errc>(leaser.error().code) : std::nullopt;
  };
  EXPECT_EQ(code([](auto&) {}), std::nullopt);
  EXPECT_EQ(code([](auto& changed) { changed.url = "http://a/prod?dc=b"; }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& changed) { changed.url = "localhost:8500"; }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& changed) { changed.key = "/a"; }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& changed) { changed.ttl = Duration::zero(); }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& changed) { changed.lock_delay = Duration::zero(); }), Errc::invalid_argument);
  EXPECT_EQ(code([](auto& changed) { changed.margin = changed.ttl; }), Errc::invalid_argument);
}

}  // namespace
}  // namespace sluice::cluster
