#include "cluster/lease/document_leaser.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <future>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <thread>
#include <vector>

#include "tests/support/memory_documents.h"

namespace sluice::cluster {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;
using testing::MemoryDocuments;
using testing::MemoryStore;
using testing::WriteFault;

constexpr Duration kTtl = seconds(10);

/// One node's clock, with its own origin and drift relative to the test's time.
class NodeClock final : public Clock {
 public:
  NodeClock(const std::atomic<std::int64_t>& passed_us, Duration origin, double rate)
      : passed_us_(passed_us), origin_(origin), rate_(rate) {}
  MonotonicTime now() const override {
    const double us = static_cast<double>(passed_us_.load()) * rate_;
    return MonotonicTime(origin_ + std::chrono::microseconds(static_cast<std::int64_t>(us)));
  }
  std::int64_t wall_ms() const override { return 0; }  // unused

 private:
  const std::atomic<std::int64_t>& passed_us_;
  const Duration origin_;
  const double rate_;
};

class DocumentLeaserTest : public ::testing::Test {
 protected:
  struct Node {
    std::unique_ptr<NodeClock> clock;
    std::unique_ptr<Leaser> leaser;
    PrimaryInfo self;

    MonotonicTime in(Duration duration) const { return clock->now() + duration; }
    Result<std::unique_ptr<Lease>> acquire(Epoch above = Epoch(0)) const {
      return leaser->acquire(self, above, in(seconds(5)));
    }
    std::optional<PrimaryInfo> primary() const { return leaser->primary(in(seconds(5))).value(); }
  };

  Node node(const std::string& name, double rate = 1) {
    Node result;
    result.clock = std::make_unique<NodeClock>(passed_us_, std::chrono::hours(1 + nodes_++ * 100), rate);
    DocumentLeaserOptions options;
    options.ttl = kTtl;
    options.poll_interval = milliseconds(1);  // of real time
    options.clock = result.clock.get();
    const auto store = [this]() -> std::unique_ptr<DocumentStore> {
      return std::make_unique<MemoryStore>(
          documents_, [this] { return next_fault(); }, [this] { pass(each_answer_); });
    };
    result.leaser = make_document_leaser(store, options).value();
    result.self = {name, "http://" + name, Epoch(0)};
    return result;
  }

  WriteFault next_fault() {
    if (faults_.empty()) return WriteFault::none;
    const WriteFault fault = faults_.front();
    faults_.erase(faults_.begin());
    return fault;
  }

  void pass(Duration duration) {
    passed_us_ += std::chrono::duration_cast<std::chrono::microseconds>(duration).count();
  }

  MemoryDocuments documents_;
  std::vector<WriteFault> faults_;  ///< of the next writes
  Duration each_answer_{};          ///< how long it takes to arrive
  std::atomic<std::int64_t> passed_us_ = 0;
  int nodes_ = 0;
};

TEST_F(DocumentLeaserTest, FirstNodeAcquiresTheLease) {
  const Node a = node("a");
  const Node b = node("b");
  EXPECT_EQ(a.primary(), std::nullopt);
  const auto lease = a.acquire();
  ASSERT_TRUE(lease.has_value());
  EXPECT_EQ((*lease)->epoch(), Epoch(1));
  EXPECT_EQ((*lease)->expires(), a.in(kTtl - seconds(1)));
  EXPECT_EQ(b.primary(), (PrimaryInfo{"a", "http://a", Epoch(1)}));
  const auto refused = b.acquire();
  ASSERT_TRUE(refused.has_error());
  EXPECT_EQ(refused.error().code, Errc::busy);
  EXPECT_NE(refused.error().message.find("http://a"), std::string::npos) << refused.error().message;
}

TEST_F(DocumentLeaserTest, LeaseExpiresOneTtlAfterLastRenewal) {
  const Node a = node("a");
  const Node b = node("b");
  const auto lease = a.acquire();
  ASSERT_TRUE(lease.has_value());
  for (int i = 0; i < 10; ++i) {
    pass((*lease)->renew_interval());
    ASSERT_TRUE((*lease)->renew(a.in(seconds(1))).has_value());
    EXPECT_EQ((*lease)->expires(), a.in(kTtl - seconds(1)));
    ASSERT_EQ(b.acquire().error().code, Errc::busy);
  }
  pass(kTtl - milliseconds(1));
  EXPECT_LT((*lease)->expires(), a.clock->now()) << "the holder stops first";
  EXPECT_EQ(b.acquire().error().code, Errc::busy);
  pass(milliseconds(1));
  EXPECT_EQ(b.primary(), std::nullopt);
  const auto next = b.acquire();
  ASSERT_TRUE(next.has_value());
  EXPECT_EQ((*next)->epoch(), Epoch(2));

  EXPECT_EQ((*lease)->renew(a.in(seconds(1))).error().code, Errc::stale_epoch);
  EXPECT_LT((*lease)->expires(), a.clock->now());
  EXPECT_TRUE((*lease)->release(a.in(seconds(1))).has_value());
  EXPECT_EQ(a.primary(), (PrimaryInfo{"b", "http://b", Epoch(2)}))
      << "releasing a lost lease changes nothing";
}

TEST_F(DocumentLeaserTest, NewObserverWaitsAFullTtl) {
  const Node a = node("a");
  ASSERT_TRUE(a.acquire().has_value());
  pass(std::chrono::hours(24));
  const Node b = node("b");
  EXPECT_EQ(b.acquire().error().code, Errc::busy);
  pass(kTtl);
  EXPECT_TRUE(b.acquire().has_value());
}

TEST_F(DocumentLeaserTest, TouchingTheObjectNeitherRenewsNorRevokes) {
  const Node a = node("a");
  const Node b = node("b");
  const auto lease = a.acquire();
  ASSERT_TRUE(lease.has_value());
  const auto touch = [this] {
    documents_.put(DocumentName::lease, documents_.read(DocumentName::lease).text);
  };
  touch();
  EXPECT_TRUE((*lease)->renew(a.in(seconds(1))).has_value());
  EXPECT_EQ(b.acquire().error().code, Errc::busy);
  pass(kTtl / 2);
  touch();
  EXPECT_EQ(b.acquire().error().code, Errc::busy);
  pass(kTtl / 2);
  EXPECT_TRUE(b.acquire().has_value());
}

TEST_F(DocumentLeaserTest, ReleaseFreesLeaseImmediatelyAndKeepsEpoch) {
  const Node a = node("a");
  const Node b = node("b");
  const auto lease = a.acquire();
  ASSERT_TRUE(lease.has_value());
  ASSERT_TRUE((*lease)->release(a.in(seconds(1))).has_value());
  EXPECT_LT((*lease)->expires(), a.clock->now());
  EXPECT_EQ((*lease)->renew(a.in(seconds(1))).error().code, Errc::stale_epoch);
  EXPECT_EQ(b.primary(), std::nullopt);
  const auto next = b.acquire();
  ASSERT_TRUE(next.has_value());
  EXPECT_EQ((*next)->epoch(), Epoch(2));
}

TEST_F(DocumentLeaserTest, EpochIncreasesAfterStoreLosesItsData) {
  const Node a = node("a");
  const auto lease = a.acquire(Epoch(41));
  ASSERT_TRUE(lease.has_value());
  EXPECT_EQ((*lease)->epoch(), Epoch(42));
  documents_.remove(DocumentName::lease);
  EXPECT_EQ((*lease)->renew(a.in(seconds(1))).error().code, Errc::stale_epoch);
  const auto next = node("b").acquire(Epoch(42));
  ASSERT_TRUE(next.has_value());
  EXPECT_EQ((*next)->epoch(), Epoch(43));
}

TEST_F(DocumentLeaserTest, RecoversFromLostResponses) {
  const Node a = node("a");
  for (const WriteFault fault : {WriteFault::lose_answer, WriteFault::lose_write, WriteFault::sent_twice}) {
    faults_ = {fault};
    const auto lease = a.acquire();
    ASSERT_TRUE(lease.has_value()) << static_cast<int>(fault);
    faults_ = {fault};
    pass(seconds(3));
    ASSERT_TRUE((*lease)->renew(a.in(seconds(5))).has_value()) << static_cast<int>(fault);
    EXPECT_EQ((*lease)->expires(), a.in(kTtl - seconds(1)));
    faults_ = {fault};
    ASSERT_TRUE((*lease)->release(a.in(seconds(5))).has_value()) << static_cast<int>(fault);
    EXPECT_EQ(a.primary(), std::nullopt);
  }
  EXPECT_FALSE(documents_.wrote_a_text_twice()) << "S3's versions are checksums of the content";
}

TEST_F(DocumentLeaserTest, DelayedRenewalKeepsTheLease) {
  const Node a = node("a");
  const auto lease = a.acquire();
  ASSERT_TRUE(lease.has_value());
  each_answer_ = seconds(1);
  faults_ = {WriteFault::late};
  EXPECT_EQ((*lease)->renew(a.in(milliseconds(500))).error().code, Errc::deadline);
  documents_.deliver_late();
  const MonotonicTime before = a.clock->now();
  ASSERT_TRUE((*lease)->renew(a.in(seconds(5))).has_value());
  EXPECT_GE((*lease)->expires(), before + kTtl - seconds(1));
}

TEST_F(DocumentLeaserTest, UnnoticedAcquisitionDoesNotLockOutItsNode) {
  const Node a = node("a");
  each_answer_ = seconds(1);
  faults_ = {WriteFault::late};
  EXPECT_EQ(a.leaser->acquire(a.self, Epoch(0), a.in(milliseconds(1500))).error().code, Errc::deadline);
  documents_.deliver_late();
  EXPECT_EQ(a.primary(), std::nullopt) << "no node uses this lease";
  const auto lease = a.acquire();
  ASSERT_TRUE(lease.has_value());
  EXPECT_EQ((*lease)->epoch(), Epoch(2));
}

TEST_F(DocumentLeaserTest, AwaitChangeSeesThePrimaryVanish) {
  const Node a = node("a");
  const Node b = node("b");
  ASSERT_TRUE(a.acquire().has_value());
  const auto known = b.primary();
  ASSERT_TRUE(known.has_value());
  each_answer_ = seconds(1);
  const MonotonicTime before = b.clock->now();
  EXPECT_EQ(b.leaser->await_change(known, b.in(seconds(100))).value(), std::nullopt);
  EXPECT_GE(b.clock->now() - before, kTtl);
  EXPECT_LE(b.clock->now() - before, kTtl + seconds(2));
}

TEST_F(DocumentLeaserTest, AwaitChangeEndsAtItsDeadline) {
  const Node b = node("b");
  each_answer_ = seconds(1);
  EXPECT_EQ(b.leaser->await_change(std::nullopt, b.in(seconds(5))).value(), std::nullopt);
}

TEST_F(DocumentLeaserTest, CancelEndsAWait) {
  const Node a = node("a");
  auto waiting = std::async(std::launch::async,
                            [&] { return a.leaser->await_change(std::nullopt, a.in(seconds(1000))); });
  a.leaser->cancel();
  ASSERT_EQ(waiting.wait_for(seconds(30)), std::future_status::ready);
  EXPECT_EQ(waiting.get().error().code, Errc::cancelled);
  EXPECT_EQ(a.acquire().error().code, Errc::cancelled);
  EXPECT_EQ(a.leaser->read_record(a.in(seconds(1))).error().code, Errc::cancelled);
}

TEST_F(DocumentLeaserTest, ForeignDocumentIsNotOverwritten) {
  const Node a = node("a");
  for (const std::string text : {"hello", "[]", "{}", R"({"version":1,"epoch":-1})", R"({"version":2})"}) {
    documents_.put(DocumentName::lease, text);
    const auto lease = a.acquire();
    ASSERT_TRUE(lease.has_error()) << text;
    EXPECT_TRUE(lease.error().code == Errc::corrupt || lease.error().code == Errc::protocol) << text;
    EXPECT_EQ(documents_.read(DocumentName::lease).text, text);
  }
  documents_.put(DocumentName::lease, "");
  EXPECT_TRUE(a.acquire().has_value()) << "an administrator may make an empty one";
}

TEST_F(DocumentLeaserTest, InvalidUtf8HostnameKeepsDocumentReadable) {
  Node a = node("a");
  a.self.hostname = "a\xff";
  ASSERT_TRUE(a.acquire().has_value());
  EXPECT_EQ(node("b").acquire().error().code, Errc::busy);
}

TEST_F(DocumentLeaserTest, ReadsAndWritesClusterRecord) {
  const Node a = node("a");
  const Node b = node("b");
  const auto soon = [&] { return a.in(seconds(5)); };
  const ClusterRecord none = a.leaser->read_record(soon()).value();
  EXPECT_EQ(none.text, "");
  EXPECT_EQ(none.version, "");
  faults_ = {WriteFault::lose_answer};
  const std::string first = a.leaser->write_record({"one\n", ""}, soon()).value();
  EXPECT_EQ(b.leaser->write_record({"two", ""}, b.in(seconds(5))).error().code, Errc::busy);
  const ClusterRecord there = b.leaser->read_record(b.in(seconds(5))).value();
  EXPECT_EQ(there.text, "one\n");
  EXPECT_EQ(there.version, first);
  // The same text again is a change, too: no writer may take an old version for the present one.
  const std::string second = b.leaser->write_record(there, b.in(seconds(5))).value();
  EXPECT_NE(second, first);
  EXPECT_EQ(a.leaser->write_record({"three", first}, soon()).error().code, Errc::busy);
  EXPECT_FALSE(documents_.wrote_a_text_twice());

  const std::string most(std::size_t{64} << 10, 'x');
  ASSERT_TRUE(a.leaser->write_record({most, second}, soon()).has_value());
  EXPECT_EQ(a.leaser->read_record(soon())->text, most);
  EXPECT_EQ(a.leaser->write_record({most + "x", second}, soon()).error().code, Errc::too_large);
}

TEST_F(DocumentLeaserTest, RejectsInconsistentDurations) {
  const auto make = [this](DocumentLeaserOptions options) {
    const auto store = [this]() -> std::unique_ptr<DocumentStore> {
      return std::make_unique<MemoryStore>(documents_, [] { return WriteFault::none; }, [] {});
    };
    return make_document_leaser(store, options).has_value();
  };
  DocumentLeaserOptions options;
  EXPECT_TRUE(make(options));
  options.margin = options.ttl;
  EXPECT_FALSE(make(options));
  options = {};
  options.poll_interval = options.ttl;
  EXPECT_FALSE(make(options));
  options = {};
  options.ttl = Duration::zero();
  EXPECT_FALSE(make(options));
}

// Checks I6 under clock drift, lost and late responses, and nodes that pause their renewals.
TEST_F(DocumentLeaserTest, NeverTwoPrimaries) {
  std::mt19937 random(1);
  const auto chance = [&](int percent) { return std::uniform_int_distribution(1, 100)(random) <= percent; };

  struct Member {
    Node node;
    std::unique_ptr<Lease> lease;
  };
  std::vector<Member> members;
  for (const double rate : {0.96, 1.0, 1.04})
    members.push_back({node("n" + std::to_string(nodes_), rate), nullptr});
  Epoch newest;
  for (int step = 0; step < 4000; ++step) {
    pass(milliseconds(std::uniform_int_distribution(0, 2000)(random)));
    if (chance(2)) documents_.deliver_late();
    faults_.clear();
    if (chance(2)) {
      const auto fault = static_cast<WriteFault>(std::uniform_int_distribution(1, 4)(random));
      faults_ = {fault, fault};
    }
    each_answer_ = chance(20) ? seconds(1) : Duration::zero();
    Member& member = members[std::uniform_int_distribution<std::size_t>(0, 2)(random)];
    const MonotonicTime soon = member.node.in(milliseconds(1500));
    if (member.lease == nullptr) {
      auto lease = member.node.leaser->acquire(member.node.self, Epoch(0), soon);
      if (lease.has_value()) {
        member.lease = std::move(*lease);
        ASSERT_GT(member.lease->epoch(), newest);
        newest = member.lease->epoch();
      }
    } else if (chance(5)) {
      if (member.lease->release(soon).has_value()) member.lease = nullptr;
    } else if (!chance(40)) {
      const auto renewed = member.lease->renew(soon);
      if (renewed.has_error() && renewed.error().code == Errc::stale_epoch) member.lease = nullptr;
    }
    each_answer_ = {};
    const auto acts = [](const Member& m) {
      return m.lease != nullptr && m.node.clock->now() < m.lease->expires();
    };
    ASSERT_LE(std::count_if(members.begin(), members.end(), acts), 1) << "step " << step;
  }
  EXPECT_GT(newest, Epoch(50)) << "the lease has to change hands for this to test anything";
  EXPECT_FALSE(documents_.wrote_a_text_twice());
}

}  // namespace
}  // namespace sluice::cluster
