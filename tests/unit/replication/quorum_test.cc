#include "replication/sender/quorum.h"

#include <gtest/gtest.h>

#include <atomic>
#include <thread>

#include "replication/sender/member_counter.h"
#include "replication/sender/transfer_progress.h"

namespace sluice::replication {
namespace {

using namespace std::chrono_literals;

constexpr auto kLong = 30s;

MonotonicTime in(Duration time) {
  return system_clock().now() + time;
}

QuorumOptions needing(unsigned members) {
  QuorumOptions options;
  options.needed = [members](std::string_view) { return storage::SyncMode{members}; };
  return options;
}

const NodeId kFirst(11);
const NodeId kSecond(12);
const NodeId kThird(13);

TEST(Quorum, QuorumOfOneDoesNotWait) {
  Quorum quorum(needing(1));
  EXPECT_FALSE(quorum.needs_quorum("a.db"));
  EXPECT_TRUE(quorum.wait("a.db", Txid(7), in(0ms)).has_value());
}

TEST(Quorum, CountsMembersNotAcknowledgements) {
  Quorum quorum(needing(3));
  quorum.record(kFirst, "a.db", Txid(5));
  quorum.record(kFirst, "a.db", Txid(6));
  EXPECT_EQ(quorum.wait("a.db", Txid(5), in(0ms)).error().code, Errc::deadline);
  quorum.record(kSecond, "a.db", Txid(4));
  EXPECT_TRUE(quorum.wait("a.db", Txid(4), in(0ms)).has_value());
  EXPECT_EQ(quorum.wait("a.db", Txid(5), in(0ms)).error().code, Errc::deadline);
  quorum.record(kThird, "a.db", Txid(5));
  EXPECT_TRUE(quorum.wait("a.db", Txid(5), in(0ms)).has_value());
  EXPECT_EQ(quorum.wait("a.db", Txid(6), in(0ms)).error().code, Errc::deadline);
}

TEST(Quorum, DatabasesHaveTheirOwnCounts) {
  QuorumOptions options;
  options.needed = [](std::string_view name) { return storage::SyncMode{name == "free.db" ? 1u : 2u}; };
  Quorum quorum(std::move(options));
  quorum.record(kFirst, "a.db", Txid(9));
  EXPECT_EQ(quorum.wait("b.db", Txid(1), in(0ms)).error().code, Errc::deadline);
  EXPECT_TRUE(quorum.wait("free.db", Txid(1), in(0ms)).has_value());
}

TEST(Quorum, ReachedQuorumIsPermanent) {
  Quorum quorum(needing(2));
  quorum.record(kFirst, "a.db", Txid(5));
  quorum.forget(kFirst);
  EXPECT_TRUE(quorum.wait("a.db", Txid(5), in(0ms)).has_value());
  EXPECT_EQ(quorum.wait("a.db", Txid(6), in(0ms)).error().code, Errc::deadline);
  quorum.record(kFirst, "a.db", Txid(3));  // back with less: its disk was replaced
  EXPECT_TRUE(quorum.wait("a.db", Txid(5), in(0ms)).has_value());
}

TEST(Quorum, RemovedMemberDoesNotCountTowardPendingCommits) {
  Quorum quorum(needing(3));
  quorum.record(kFirst, "a.db", Txid(8));
  quorum.forget(kFirst);
  quorum.record(kSecond, "a.db", Txid(8));
  EXPECT_EQ(quorum.wait("a.db", Txid(8), in(0ms)).error().code, Errc::deadline);
}

class QuorumOfMembers : public ::testing::Test, private Membership {
 protected:
  bool has_quorum(std::uint64_t txid) { return quorum_.wait("a.db", Txid(txid), in(0ms)).has_value(); }
  void acknowledge(NodeId member, std::uint64_t txid) { quorum_.record(member, "a.db", Txid(txid)); }
  void receive(NodeId member, std::uint64_t bytes = 0) { quorum_.note_progress(member, "a.db", bytes); }
  void disconnect(NodeId member) { quorum_.forget(member); }
  MonotonicTime deadline(std::uint64_t txid) { return quorum_.progress_deadline("a.db", Txid(txid)); }

  Voters voters_;
  storage::SyncMode mode_{.majority = true};

 private:
  std::shared_ptr<const Voters> voters() const override { return std::make_shared<const Voters>(voters_); }
  bool has_moved(NodeId, const std::string&) const override { return false; }
  std::optional<std::uint64_t> recorded_counter(NodeId, Epoch) const override { return std::nullopt; }

  Quorum quorum_{{[this](std::string_view) { return mode_; }, kLong, this}};
};

TEST_F(QuorumOfMembers, ExpiredWaitCountsNodeThatBecameMemberAfterItsAcknowledgement) {
  mode_ = {2};
  voters_ = {{}};
  acknowledge(kFirst, 1);
  EXPECT_FALSE(has_quorum(1));
  voters_ = {{kFirst}};
  EXPECT_TRUE(has_quorum(1));
}

TEST_F(QuorumOfMembers, OnlyMemberIsAMajorityUntilAnotherBeginsToJoin) {
  EXPECT_FALSE(has_quorum(1)) << "the members are unknown";
  voters_ = {{}};
  EXPECT_TRUE(has_quorum(1));
  voters_ = {{}, {kFirst}};
  EXPECT_FALSE(has_quorum(2));
  acknowledge(kFirst, 2);
  EXPECT_TRUE(has_quorum(2));
}

TEST_F(QuorumOfMembers, OnlyProgressThatCanLeadToAQuorumExtendsAWait) {
  voters_ = {{kFirst, kSecond, NodeId(20), NodeId(21)}};
  receive(kFirst);
  receive(kThird);
  EXPECT_EQ(deadline(1), kLongAgo) << "one member is too few, and the other node is no member";
  const MonotonicTime between = in(kLong);
  receive(kSecond);
  EXPECT_GT(deadline(1), monotonic_now());
  EXPECT_LE(deadline(1), between) << "the slower member decides";
  acknowledge(kFirst, 1);
  EXPECT_GE(deadline(1), between);
  voters_.push_back({NodeId(20)});
  EXPECT_EQ(deadline(1), kLongAgo) << "each list needs its quorum";
}

TEST_F(QuorumOfMembers, ConnectedMemberGetsTimeToApplyALargeCommit) {
  voters_ = {{kFirst}};
  acknowledge(kFirst, 1);
  receive(kFirst, 1'000'000'000);
  receive(kFirst);  // it has applied the commit, and syncs it
  EXPECT_GT(deadline(2), in(kLong + 40s));
  acknowledge(kFirst, 2);
  const MonotonicTime after_sync = deadline(3);
  EXPECT_LE(after_sync, in(kLong));
  receive(kFirst, 1'000'000'000);
  disconnect(kFirst);
  const MonotonicTime shortened = deadline(3);
  EXPECT_LE(shortened, in(kLong));
  EXPECT_GT(shortened, monotonic_now());
}

TEST(TransferProgress, RepeatedBytesAreNoProgress) {
  TransferProgress progress;
  EXPECT_TRUE(progress.advance(kFirst, "a.db", Txid(4), Txid(4), 100));
  EXPECT_TRUE(progress.advance(kFirst, "a.db", Txid(4), Txid(4), 200));
  // The member has failed, and begins again on a new stream.
  EXPECT_FALSE(progress.advance(kFirst, "a.db", Txid(0), Txid(4), 0));
  EXPECT_FALSE(progress.advance(kFirst, "a.db", Txid(4), Txid(4), 200));
  EXPECT_TRUE(progress.advance(kSecond, "a.db", Txid(4), Txid(4), 100));
  EXPECT_TRUE(progress.advance(kFirst, "a.db", Txid(4), Txid(4), 201));
  EXPECT_TRUE(progress.advance(kFirst, "a.db", Txid(4), Txid(5), 0));
  EXPECT_TRUE(progress.advance(kFirst, "a.db", Txid(5), Txid(5), 1)) << "the next change set";
}

TEST_F(QuorumOfMembers, MajorityGrowsWithTheMembers) {
  voters_ = {{kFirst, kSecond}};
  acknowledge(kFirst, 1);
  EXPECT_TRUE(has_quorum(1));
  voters_ = {{kFirst, kSecond, kThird}};
  acknowledge(kFirst, 2);
  EXPECT_FALSE(has_quorum(2));
  acknowledge(kThird, 2);
  EXPECT_TRUE(has_quorum(2));
}

TEST_F(QuorumOfMembers, CommitNeedsAQuorumOfBothListsDuringAChange) {
  voters_ = {{kFirst, kSecond}, {kFirst, kThird}};
  std::uint64_t txid = 0;
  for (const storage::SyncMode mode : {storage::SyncMode{.majority = true}, storage::SyncMode{2}}) {
    mode_ = mode;
    for (const auto& [one, other] : {std::pair(kSecond, kThird), std::pair(kThird, kSecond)}) {
      acknowledge(one, ++txid);
      EXPECT_FALSE(has_quorum(txid));
      acknowledge(other, txid);
      EXPECT_TRUE(has_quorum(txid));
    }
  }
}

TEST(Quorum, WakesOnlyWaitersWhoseCommitReachedQuorum) {
  Quorum quorum(needing(2));
  std::atomic<int> done{0};
  std::vector<std::thread> threads;
  for (int i = 1; i <= 8; ++i)
    threads.emplace_back([&, i] {
      EXPECT_TRUE(
          quorum.wait(i % 2 == 0 ? "even.db" : "odd.db", Txid(static_cast<std::uint64_t>(i)), in(kLong))
              .has_value());
      ++done;
    });
  while (quorum.waiting() < 8) std::this_thread::yield();
  quorum.record(kFirst, "even.db", Txid(4));
  while (quorum.waiting() > 6) std::this_thread::yield();
  EXPECT_EQ(quorum.waiting(), 6u);
  quorum.record(kFirst, "odd.db", Txid(8));
  quorum.record(kSecond, "even.db", Txid(8));
  for (std::thread& thread : threads) thread.join();
  EXPECT_EQ(done, 8);
}

TEST(Quorum, TreeChangesChooseTheirNumberOfCopies) {
  QuorumOptions options = needing(1);
  options.timeout = 0ms;
  Quorum quorum(std::move(options));
  quorum.record(kFirst, "a.db", Txid(5));
  quorum.record(kSecond, "a.db", Txid(4));
  quorum.record_manifest(kFirst, 7);
  EXPECT_TRUE(quorum.wait_for_database("a.db", Txid(5), {2}).has_value());
  EXPECT_TRUE(quorum.wait_for_database("a.db", Txid(4), {3}).has_value());
  EXPECT_EQ(quorum.wait_for_database("a.db", Txid(5), {3}).error().code, Errc::deadline);
  EXPECT_TRUE(quorum.wait_for_manifest(7, {2}).has_value());
  EXPECT_EQ(quorum.wait_for_manifest(8, {2}).error().code, Errc::deadline);
  quorum.forget(kFirst);
  quorum.record_manifest(kSecond, 7);
  EXPECT_EQ(quorum.wait_for_manifest(7, {3}).error().code, Errc::deadline);
}

TEST(Quorum, MemberThatHasThePositionDoesNotExtendTheWait) {
  QuorumOptions options = needing(3);
  options.timeout = 200ms;
  Quorum quorum(std::move(options));
  quorum.record(kFirst, "a.db", Txid(5));
  std::atomic<bool> ended{false};
  std::thread waiting([&] {
    EXPECT_EQ(quorum.wait_for_database("a.db", Txid(5), {3}).error().code, Errc::deadline);
    ended = true;
  });
  for (const MonotonicTime limit = in(kLong); !ended && monotonic_now() < limit;) {
    quorum.note_progress(kFirst, "a.db", 0);
    std::this_thread::sleep_for(1ms);
  }
  EXPECT_TRUE(ended);
  waiting.join();
}

TEST(Quorum, CancellingTreeChangesSparesCommits) {
  QuorumOptions options = needing(2);
  options.timeout = kLong;
  Quorum quorum(std::move(options));
  std::thread commit([&] { EXPECT_TRUE(quorum.wait("a.db", Txid(1), in(kLong)).has_value()); });
  std::thread change([&] { EXPECT_EQ(quorum.wait_for_manifest(1, {2}).error().code, Errc::cancelled); });
  while (quorum.waiting() < 2) std::this_thread::yield();
  quorum.cancel_tree_changes();
  change.join();
  quorum.record(kFirst, "a.db", Txid(1));
  commit.join();
}

TEST(Quorum, StoppingEndsEveryWait) {
  Quorum quorum(needing(2));
  std::thread waiting(
      [&] { EXPECT_EQ(quorum.wait("a.db", Txid(1), in(kLong)).error().code, Errc::cancelled); });
  while (quorum.waiting() == 0) std::this_thread::yield();
  quorum.stop();
  waiting.join();
  EXPECT_EQ(quorum.wait("a.db", Txid(1), in(kLong)).error().code, Errc::cancelled);
}

TEST(MemberCounter, RisesAfterEachChangeWhileTheMemberLags) {
  MemberCounter counter;
  const MonotonicTime start = monotonic_now();
  EXPECT_TRUE(counter.advance(4, 4, false, start));
  EXPECT_EQ(counter.value(), 5u);
  EXPECT_FALSE(counter.advance(5, 4, false, start + 10s)) << "nothing has changed";
  counter.note_change();
  EXPECT_FALSE(counter.advance(5, 5, false, start + 1s)) << "too soon";
  EXPECT_TRUE(counter.advance(5, 5, false, start + 10s));
  EXPECT_EQ(counter.value(), 6u);
}

TEST(MemberCounter, RestoredMemberGetsNoValueUntilItHasCaughtUp) {
  MemberCounter counter;
  counter.note_change();
  EXPECT_FALSE(counter.advance(3, 4, false, monotonic_now()));
  EXPECT_EQ(counter.value(), 0u);
  EXPECT_TRUE(counter.advance(3, 4, true, monotonic_now()));
  EXPECT_EQ(counter.value(), 4u);
}

}  // namespace
}  // namespace sluice::replication
