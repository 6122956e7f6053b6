#include "tests/unit/cluster/lease_conformance.h"

#include <gmock/gmock.h>

#include <atomic>
#include <future>
#include <latch>
#include <thread>

#include "tests/support/timing.h"

namespace sluice::cluster {

using std::chrono::hours;
using std::chrono::milliseconds;
using std::chrono::seconds;
using ::testing::AnyOf;
using testing::HttpFault;

std::unique_ptr<Lease> LeaseConformance::acquire_at_last(Leaser& leaser, const PrimaryInfo& self,
                                                         Epoch above) {
  const MonotonicTime deadline = in(kPatience);
  for (;;) {
    auto lease = leaser.acquire(self, above, deadline);
    if (lease.has_value()) return std::move(*lease);
    if (now() > deadline) {
      ADD_FAILURE() << self.hostname << " did not get the lease: " << lease.error().message;
      throw std::runtime_error("no lease");  // ends the test
    }
    std::this_thread::sleep_for(milliseconds(10));
  }
}

bool LeaseConformance::renew_at_last(Lease& lease) {
  const MonotonicTime deadline = in(kPatience);
  for (;;) {
    const auto renewed = lease.renew(deadline);
    if (renewed.has_value()) return true;
    if (renewed.error().code == Errc::stale_epoch) return false;
    if (now() > deadline) {
      ADD_FAILURE() << "not renewed: " << renewed.error().message;
      return false;
    }
    std::this_thread::sleep_for(milliseconds(10));
  }
}

TEST_P(LeaseConformance, ExactlyOneContenderAcquiresTheLease) {
  constexpr int kNodes = 8;
  std::vector<std::unique_ptr<Leaser>> leasers;
  for (int i = 0; i < kNodes; ++i) leasers.push_back(store_->leaser(kLongTtl));
  Epoch last{0};
  for (int round = 0; round < 5; ++round) {
    std::latch begin(kNodes);
    std::vector<std::future<std::unique_ptr<Lease>>> nodes;
    for (int i = 0; i < kNodes; ++i) {
      nodes.push_back(std::async(std::launch::async, [&, i] {
        begin.arrive_and_wait();
        auto lease = leasers[i]->acquire(node(std::to_string(i)), Epoch(0), in(kPatience));
        if (lease.has_value()) return std::move(*lease);
        EXPECT_EQ(lease.error().code, Errc::busy) << lease.error().message;
        return std::unique_ptr<Lease>();
      }));
    }
    std::unique_ptr<Lease> winner;
    PrimaryInfo expected;
    for (int i = 0; i < kNodes; ++i) {
      std::unique_ptr<Lease> lease = nodes[i].get();
      if (lease == nullptr) continue;
      EXPECT_EQ(winner, nullptr) << "two nodes hold the lease";
      winner = std::move(lease);
      expected = node(std::to_string(i));
      expected.epoch = winner->epoch();
    }
    ASSERT_NE(winner, nullptr) << "no node acquired the free lease";
    EXPECT_GT(winner->epoch(), last);
    last = winner->epoch();
    for (const auto& leaser : leasers) {
      const auto primary = leaser->primary(in(kPatience));
      ASSERT_TRUE(primary.has_value()) << primary.error().message;
      EXPECT_EQ(*primary, expected);
    }
    const auto released = winner->release(in(kPatience));
    ASSERT_TRUE(released.has_value()) << released.error().message;
    EXPECT_EQ(*leasers[0]->primary(in(kPatience)), std::nullopt);
  }
}

TEST_P(LeaseConformance, EpochsOnlyGrow) {
  const auto leaser = store_->leaser(store_->shortest_ttl());
  const auto other = store_->leaser(kLongTtl);
  Epoch last{0};
  const auto expect_more = [&last](const Lease& lease, const char* after) {
    EXPECT_GT(lease.epoch(), last) << after;
    last = lease.epoch();
  };
  expect_more(*acquire_at_last(*leaser, node("a")), "nothing");
  auto lease = acquire_at_last(*other, node("b"));
  expect_more(*lease, "an expiry");
  ASSERT_TRUE(lease->release(in(kPatience)).has_value());
  lease = acquire_at_last(*other, node("b"));
  expect_more(*lease, "a release");
  ASSERT_TRUE(lease->release(in(kPatience)).has_value());
  last = Epoch(1000);
  lease = acquire_at_last(*other, node("b"), last);
  expect_more(*lease, "the node has seen a greater one");
  ASSERT_TRUE(lease->release(in(kPatience)).has_value());
  lease = acquire_at_last(*other, node("b"));
  expect_more(*lease, "and another has not");

  store_->forget();
  if (!store_->renewal_recreates_the_lease()) {
    EXPECT_FALSE(renew_at_last(*lease)) << "the store does not know it any more";
  }
  const auto next = acquire_at_last(*other, node("b"), last);
  expect_more(*next, "the store has lost its memory");
  EXPECT_FALSE(renew_at_last(*lease));
}

// I6: the holder starts counting the TTL before the store does.
TEST_P(LeaseConformance, ValidFromTheStartOfTheRequest) {
  const auto leaser = store_->leaser(kLongTtl);
  const auto delay = milliseconds(300);
  store_->door().set_delay(delay);
  const auto lease = acquire_at_last(*leaser, node("a"));
  EXPECT_LE(lease->expires(), now() - delay + kLongTtl - LeaseStore::kMargin);
  // Counted from an answer it would always be more. A busy machine may begin late, so it has several tries.
  const MonotonicTime deadline = in(kPatience);
  MonotonicTime begin;
  do {
    ASSERT_LT(now(), deadline) << "valid from the end of the renewal";
    const MonotonicTime before = lease->expires();
    begin = now();
    ASSERT_TRUE(lease->renew(in(kPatience)).has_value());
    EXPECT_GT(lease->expires(), before);
  } while (lease->expires() > begin + delay / 2 + kLongTtl - LeaseStore::kMargin);

  const MonotonicTime kept = lease->expires();
  store_->door().set_fault(HttpFault::hang);
  EXPECT_TRUE(lease->renew(in(milliseconds(50))).has_error());
  EXPECT_EQ(lease->expires(), kept) << "an unanswered renewal prolongs nothing";
}

TEST_P(LeaseConformance, RenewedLeaseStaysValid) {
  const auto other = store_->leaser(kLongTtl);
  // On a busy machine, a short lease may expire while this thread is descheduled. Retry with a longer TTL.
  for (Duration ttl = store_->shortest_ttl();; ttl *= 2) {
    ASSERT_LE(ttl, seconds(20)) << "no lease is kept by renewing it";
    const auto leaser = store_->leaser(ttl);
    const auto lease = acquire_at_last(*leaser, node("a"));
    EXPECT_GT(lease->renew_interval(), Duration::zero());
    EXPECT_LT(lease->renew_interval(), ttl / 2);
    const MonotonicTime end = in(ttl * 5 / 2);
    bool kept = true;
    while (kept && now() < end) {
      kept = renew_at_last(*lease);
      const auto taken = other->acquire(node("b"), Epoch(0), in(kPatience));
      if (taken.has_value()) {
        EXPECT_GT(now(), lease->expires()) << "taken from a holder that still had it";
        EXPECT_FALSE(renew_at_last(*lease));
        ASSERT_TRUE((*taken)->release(in(kPatience)).has_value());
        kept = false;
      }
      if (kept) std::this_thread::sleep_for(lease->renew_interval() / 2);
    }
    if (kept) return;
  }
}

TEST_P(LeaseConformance, AnotherProcessResumesTheLease) {
  const auto before = store_->leaser(kLongTtl);
  const auto after = store_->leaser(kLongTtl);
  const auto other = store_->leaser(kLongTtl);
  const auto left = acquire_at_last(*before, node("a"));
  ASSERT_TRUE(renew_at_last(*left));
  EXPECT_FALSE(left->identity().empty());
  EXPECT_LE(left->identity().size(), 2000u);

  auto resumed = after->resume(left->identity(), left->epoch(), left->expires());
  ASSERT_TRUE(resumed.has_value()) << resumed.error().message;
  EXPECT_EQ((*resumed)->epoch(), left->epoch());
  EXPECT_EQ((*resumed)->expires(), left->expires());
  EXPECT_EQ((*resumed)->identity(), left->identity()) << "for the process after that";
  for (int i = 0; i < 3; ++i) ASSERT_TRUE(renew_at_last(**resumed));
  EXPECT_GT((*resumed)->expires(), left->expires());
  EXPECT_TRUE(other->acquire(node("b"), Epoch(0), in(kPatience)).has_error());
  ASSERT_TRUE((*resumed)->release(in(kPatience)).has_value());
  const auto next = acquire_at_last(*other, node("b"));

  auto late = after->resume(left->identity(), left->epoch(), left->expires());
  ASSERT_TRUE(late.has_value()) << late.error().message;
  EXPECT_FALSE(renew_at_last(**late)) << "another node holds the lease";
  EXPECT_TRUE((*late)->release(in(kPatience)).has_value());
  EXPECT_TRUE(renew_at_last(*next));
}

TEST_P(LeaseConformance, ExpiredLeaseIsLost) {
  const auto first = store_->leaser(store_->shortest_ttl());
  const auto second = store_->leaser(kLongTtl);
  const auto old = acquire_at_last(*first, node("a"));
  const auto next = acquire_at_last(*second, node("b"));
  EXPECT_GT(now(), old->expires());
  EXPECT_GT(next->epoch(), old->epoch());
  const auto renewed = old->renew(in(kPatience));
  ASSERT_TRUE(renewed.has_error());
  EXPECT_EQ(renewed.error().code, Errc::stale_epoch) << renewed.error().message;
  EXPECT_LT(old->expires() - seconds(1), now()) << "also for a holder that wants to stop earlier";
  EXPECT_TRUE(old->release(in(kPatience)).has_value()) << "losing it before is no error";
  EXPECT_TRUE(next->renew(in(kPatience)).has_value()) << "and does nothing to the next";
  const auto primary = first->primary(in(kPatience));
  ASSERT_TRUE(primary.has_value() && primary->has_value());
  EXPECT_EQ((*primary)->hostname, "b");
}

TEST_P(LeaseConformance, TakeoverReplacesOnlyTheNamedEpoch) {
  const auto first = store_->leaser(kLongTtl);
  const auto second = store_->leaser(kLongTtl);
  const auto old = acquire_at_last(*first, node("a"));
  const auto next = second->take_over(node("b"), Epoch(0), old->epoch(), in(kPatience));
  ASSERT_TRUE(next.has_value()) << next.error().message;
  EXPECT_GT((*next)->epoch(), old->epoch());
  EXPECT_EQ(first->take_over(node("c"), Epoch(0), old->epoch(), in(kPatience)).error().code, Errc::busy);
  EXPECT_FALSE(renew_at_last(*old));
  EXPECT_TRUE(old->release(in(kPatience)).has_value());
  EXPECT_TRUE(renew_at_last(**next));
}

TEST_P(LeaseConformance, LeaseThatExpiredDuringAnOutageIsRenewedUnlessAnotherEpochHasBegun) {
  const auto first = store_->leaser(store_->shortest_ttl());
  const auto second = store_->leaser(kLongTtl);
  const auto lease = acquire_at_last(*first, node("a"));
  const auto expire = [&] {
    store_->door().set_fault(HttpFault::refuse);
    EXPECT_TRUE(lease->renew(in(milliseconds(200))).has_error());
    store_->door().set_fault(HttpFault::none);
    for (const MonotonicTime end = in(kPatience); now() < end; std::this_thread::sleep_for(milliseconds(50)))
      if (const auto primary = second->primary(end); primary.has_value() && !*primary) return true;
    return false;
  };
  ASSERT_TRUE(expire());
  ASSERT_TRUE(renew_at_last(*lease));
  ASSERT_TRUE(expire());
  const auto next = acquire_at_last(*second, node("b"));
  EXPECT_EQ(next->epoch(), lease->epoch().next());
  ASSERT_TRUE(next->release(in(kPatience)).has_value());
  EXPECT_FALSE(renew_at_last(*lease));
}

TEST_P(LeaseConformance, ToleratesLostAcquireResponses) {
  const auto first = store_->leaser(store_->shortest_ttl());
  const auto second = store_->leaser(kLongTtl);
  Epoch last{0};
  for (int lost = 0; lost < 5; ++lost) {
    store_->door().set_fault(HttpFault::lose_answer, 1, lost);
    const auto lease = first->acquire(node("a"), Epoch(0), in(kPatience));
    store_->door().set_fault(HttpFault::none);
    if (lease.has_value()) {
      EXPECT_GT((*lease)->epoch(), last);
      last = (*lease)->epoch();
      ASSERT_TRUE((*lease)->release(in(kPatience)).has_value());
    }
    // Any leftover lease expires.
    const auto next = acquire_at_last(*second, node("b"));
    EXPECT_GT(next->epoch(), last) << "after the loss of answer " << lost;
    last = next->epoch();
    ASSERT_TRUE(next->release(in(kPatience)).has_value());
  }
}

TEST_P(LeaseConformance, ToleratesLostRenewAndReleaseResponses) {
  const auto first = store_->leaser(kLongTtl);
  const auto second = store_->leaser(kLongTtl);
  for (int lost = 0; lost < 3; ++lost) {
    const auto lease = acquire_at_last(*first, node("a"));
    store_->door().set_fault(HttpFault::lose_answer, 1, lost);
    const auto renewed = lease->renew(in(kPatience));
    store_->door().set_fault(HttpFault::none);
    if (renewed.has_error()) {
      EXPECT_THAT(renewed.error().code, AnyOf(Errc::unavailable, Errc::deadline)) << renewed.error().message;
    }
    ASSERT_TRUE(renew_at_last(*lease)) << "after the loss of answer " << lost;

    store_->door().set_fault(HttpFault::lose_answer, 1, lost);
    const auto released = lease->release(in(kPatience));
    store_->door().set_fault(HttpFault::none);
    if (released.has_error()) {
      EXPECT_TRUE(lease->release(in(kPatience)).has_value());
    }
    const auto next = second->acquire(node("b"), Epoch(0), in(kPatience));
    ASSERT_TRUE(next.has_value()) << "after the loss of answer " << lost << ": " << next.error().message;
    ASSERT_TRUE((*next)->release(in(kPatience)).has_value());
  }
}

TEST_P(LeaseConformance, AwaitChangeSeesEveryChange) {
  const auto watcher = store_->leaser(kLongTtl);
  const auto first = store_->leaser(store_->shortest_ttl());
  const auto second = store_->leaser(kLongTtl);
  std::optional<PrimaryInfo> known;
  const MonotonicTime deadline = in(milliseconds(200));
  const auto unchanged = watcher->await_change(known, deadline);
  if (unchanged.has_value()) {  // else the machine did not even get to the first look
    EXPECT_EQ(*unchanged, known);
  }
  EXPECT_GE(now(), deadline);

  // Runs `change` while the watcher waits in await_change().
  const auto watch = [&](const std::function<void()>& change) {
    const int before = store_->door().requests();
    auto seen = std::async(std::launch::async, [&] { return watcher->await_change(known, in(kPatience)); });
    while (store_->door().requests() == before) std::this_thread::sleep_for(milliseconds(1));
    std::this_thread::sleep_for(milliseconds(50));  // so that it likely waits already; right in any case
    change();
    const MonotonicTime changed = now();
    const auto result = seen.get();
    EXPECT_TRUE(result.has_value()) << result.error().message;
    EXPECT_ELAPSED_LT(now() - changed, seconds(10) + store_->shortest_ttl() * 3);
    return result.has_value() ? *result : std::nullopt;
  };
  std::unique_ptr<Lease> lease;
  known = watch([&] { lease = acquire_at_last(*second, node("b")); });
  ASSERT_TRUE(known.has_value());
  EXPECT_EQ(known->hostname, "b");
  EXPECT_EQ(known->epoch, lease->epoch());
  known = watch([&] { EXPECT_TRUE(lease->release(in(kPatience)).has_value()); });
  EXPECT_EQ(known, std::nullopt) << "a release";
  known = watch([&] { lease = acquire_at_last(*first, node("a")); });
  if (known.has_value()) {  // else it is over already
    known = watch([] {});
    EXPECT_EQ(known, std::nullopt) << "an expiry";
  }
  known = node("nobody");
  EXPECT_EQ(*watcher->await_change(known, in(kPatience)), std::nullopt)
      << "an earlier change returns immediately";
}

namespace {

/// Every call of a leaser and its lease but release(), by name.
struct Call {
  std::string name;
  std::function<Result<void>(MonotonicTime)> run;
};

template <class T>
Result<void> only_error(const Result<T>& result) {
  if (result.has_error()) return result.error();
  return {};
}

std::vector<Call> calls_of(Leaser& leaser, Lease& lease) {
  return {
      {"acquire",
       [&](MonotonicTime at) { return only_error(leaser.acquire({"x", "", Epoch(0)}, Epoch(0), at)); }},
      {"primary", [&](MonotonicTime at) { return only_error(leaser.primary(at)); }},
      {"await_change", [&](MonotonicTime at) { return only_error(leaser.await_change(std::nullopt, at)); }},
      {"read_record", [&](MonotonicTime at) { return only_error(leaser.read_record(at)); }},
      {"write_record", [&](MonotonicTime at) { return only_error(leaser.write_record({"text", ""}, at)); }},
      {"renew", [&](MonotonicTime at) { return lease.renew(at); }},
  };
}

}  // namespace

TEST_P(LeaseConformance, CallsEndAtTheirDeadline) {
  const auto leaser = store_->leaser(kLongTtl);
  const auto lease = acquire_at_last(*leaser, node("a"));
  std::vector<Call> calls = calls_of(*leaser, *lease);
  calls.push_back({"release", [&](MonotonicTime at) { return lease->release(at); }});
  store_->door().set_fault(HttpFault::hang);
  for (const Call& call : calls) {
    const MonotonicTime begin = now();
    const auto result = call.run(begin + milliseconds(100));
    ASSERT_TRUE(result.has_error()) << call.name;
    EXPECT_THAT(result.error().code, AnyOf(Errc::deadline, Errc::unavailable))
        << call.name << result.error().message;
    EXPECT_ELAPSED_LT(now() - begin, seconds(8)) << call.name;
  }
  store_->door().set_fault(HttpFault::none);
  EXPECT_TRUE(lease->release(in(kPatience)).has_value());
}

TEST_P(LeaseConformance, CancelEndsCalls) {
  const auto leaser = store_->leaser(kLongTtl);
  const auto lease = acquire_at_last(*leaser, node("a"));
  const std::vector<Call> calls = calls_of(*leaser, *lease);
  const int before = store_->door().requests();
  store_->door().set_fault(HttpFault::hang);
  std::vector<std::future<Result<void>>> running;
  for (const Call& call : calls)
    running.push_back(std::async(std::launch::async, [&call] { return call.run(in(hours(1))); }));
  while (store_->door().requests() == before) std::this_thread::sleep_for(milliseconds(1));
  leaser->cancel();
  for (std::size_t i = 0; i < calls.size(); ++i) {
    const auto result = running[i].get();
    ASSERT_TRUE(result.has_error()) << calls[i].name;
    EXPECT_EQ(result.error().code, Errc::cancelled) << calls[i].name << ": " << result.error().message;
  }
  store_->door().set_fault(HttpFault::none);
  for (const Call& call : calls) {
    const auto result = call.run(in(kPatience));
    ASSERT_TRUE(result.has_error()) << call.name;
    EXPECT_EQ(result.error().code, Errc::cancelled) << call.name << ": " << result.error().message;
  }
  // A node that stops gives its lease up last.
  const auto released = lease->release(in(kPatience));
  EXPECT_TRUE(released.has_value()) << released.error().message;
  EXPECT_TRUE(store_->leaser(kLongTtl)->acquire(node("b"), Epoch(0), in(kPatience)).has_value());
}

TEST_P(LeaseConformance, LeaseSurvivesStoreRestart) {
  const auto leaser = store_->leaser(kLongTtl);
  const auto other = store_->leaser(kLongTtl);
  const auto lease = acquire_at_last(*leaser, node("a"));
  store_->door().set_fault(HttpFault::refuse);
  const auto away = lease->renew(in(seconds(1)));
  ASSERT_TRUE(away.has_error());
  EXPECT_THAT(away.error().code, AnyOf(Errc::deadline, Errc::unavailable)) << away.error().message;
  store_->restart();
  store_->door().set_fault(HttpFault::none);
  EXPECT_TRUE(renew_at_last(*lease));
  const auto taken = other->acquire(node("b"), Epoch(0), in(kPatience));
  ASSERT_TRUE(taken.has_error());
  EXPECT_EQ(taken.error().code, Errc::busy) << taken.error().message;
}

TEST_P(LeaseConformance, PreservesHostnameAndUrl) {
  const auto leaser = store_->leaser(kLongTtl);
  const PrimaryInfo self{"h\xc3\xb6st \"one\" \\ <&>", "http://[::1]:1/?a=b&c=%20", Epoch(0)};
  const auto lease = acquire_at_last(*leaser, self);
  const auto primary = leaser->primary(in(kPatience));
  ASSERT_TRUE(primary.has_value() && primary->has_value());
  EXPECT_EQ((*primary)->hostname, self.hostname);
  EXPECT_EQ((*primary)->url, self.url);
}

TEST_P(LeaseConformance, RecordIsComparedAndSwapped) {
  const auto first = store_->leaser(kLongTtl);
  const auto second = store_->leaser(kLongTtl);
  const auto none = first->read_record(in(kPatience));
  ASSERT_TRUE(none.has_value()) << none.error().message;
  EXPECT_EQ(none->text, "");
  EXPECT_EQ(none->version, "");

  const auto created = first->write_record({"one\n\xc3\xb6\"\\", ""}, in(kPatience));
  ASSERT_TRUE(created.has_value()) << created.error().message;
  const auto read = second->read_record(in(kPatience));
  ASSERT_TRUE(read.has_value()) << read.error().message;
  EXPECT_EQ(read->text, "one\n\xc3\xb6\"\\");
  EXPECT_EQ(read->version, *created);

  const auto changed = second->write_record({"", read->version}, in(kPatience));
  ASSERT_TRUE(changed.has_value()) << changed.error().message;
  EXPECT_NE(*changed, "") << "an empty record is a record";
  for (const std::string& version : {std::string(), *created}) {
    const auto late = first->write_record({"three", version}, in(kPatience));
    ASSERT_TRUE(late.has_error()) << "written over what it has not read";
    EXPECT_EQ(late.error().code, Errc::busy) << late.error().message;
  }
  EXPECT_EQ(first->read_record(in(kPatience))->text, "");
  EXPECT_TRUE(first->write_record({"three", *changed}, in(kPatience)).has_value());

  // Acquiring and releasing the lease does not change the record.
  const auto lease = acquire_at_last(*first, node("a"));
  EXPECT_EQ(second->read_record(in(kPatience))->text, "three");
  ASSERT_TRUE(lease->release(in(kPatience)).has_value());
  EXPECT_EQ(second->read_record(in(kPatience))->text, "three");
}

TEST_P(LeaseConformance, OneWriterOfTheRecordWins) {
  constexpr int kNodes = 6;
  std::vector<std::unique_ptr<Leaser>> leasers;
  for (int i = 0; i < kNodes; ++i) leasers.push_back(store_->leaser(kLongTtl));
  std::string version;
  // Differs in every round: a store may see no change in a text that it has already.
  const auto text = [](int round, int i) { return std::to_string(round) + "/" + std::to_string(i); };
  for (int round = 0; round < 4; ++round) {  // the first one creates it
    std::latch begin(kNodes);
    std::vector<std::future<std::string>> nodes;
    for (int i = 0; i < kNodes; ++i) {
      nodes.push_back(std::async(std::launch::async, [&, i] {
        begin.arrive_and_wait();
        const auto written = leasers[i]->write_record({text(round, i), version}, in(kPatience));
        if (written.has_value()) return *written;
        EXPECT_EQ(written.error().code, Errc::busy) << written.error().message;
        return std::string();
      }));
    }
    std::vector<int> winners;
    std::string next;
    for (int i = 0; i < kNodes; ++i) {
      const std::string written = nodes[i].get();
      if (written.empty()) continue;
      winners.push_back(i);
      next = written;
    }
    ASSERT_EQ(winners.size(), 1U);
    const auto read = leasers[0]->read_record(in(kPatience));
    ASSERT_TRUE(read.has_value()) << read.error().message;
    EXPECT_EQ(read->text, text(round, winners[0]));
    EXPECT_EQ(read->version, next);
    version = next;
  }
}

TEST_P(LeaseConformance, ToleratesLostWriteRecordResponses) {
  const auto leaser = store_->leaser(kLongTtl);
  ClusterRecord record;
  for (int lost = 0; lost < 3; ++lost) {
    const std::string text = "text " + std::to_string(lost);
    store_->door().set_fault(HttpFault::lose_answer, 1, lost);
    const auto written = leaser->write_record({text, record.version}, in(kPatience));
    store_->door().set_fault(HttpFault::none);
    const auto read = leaser->read_record(in(kPatience));
    ASSERT_TRUE(read.has_value()) << read.error().message;
    if (written.has_value()) {
      EXPECT_EQ(read->text, text);
      EXPECT_EQ(read->version, *written);
    } else {
      EXPECT_THAT(read->text, AnyOf(text, record.text));
    }
    record = *read;
  }
}

TEST_P(LeaseConformance, RecordSizeIsLimited) {
  const auto leaser = store_->leaser(kLongTtl);
  const std::string longest(std::size_t{64} << 10, '"');
  const auto written = leaser->write_record({longest, ""}, in(kPatience));
  ASSERT_TRUE(written.has_value()) << written.error().message;
  const auto read = leaser->read_record(in(kPatience));
  ASSERT_TRUE(read.has_value()) << read.error().message;
  EXPECT_EQ(read->text, longest);
  const auto refused = leaser->write_record({longest + "x", *written}, in(kPatience));
  ASSERT_TRUE(refused.has_error());
  EXPECT_EQ(refused.error().code, Errc::too_large) << refused.error().message;
}

}  // namespace sluice::cluster
