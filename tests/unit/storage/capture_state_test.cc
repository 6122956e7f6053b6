// The components of capture that only track state.
#include <gtest/gtest.h>

#include "storage/capture/durability_tracker.h"
#include "storage/capture/pending_commit.h"
#include "storage/capture/wal_cursor.h"

namespace sluice::storage {
namespace {

constexpr sqlite::WalHeader kFirstGeneration{false, 512, 0, {1, 1}, {10, 10}};
constexpr sqlite::WalHeader kSecondGeneration{false, 512, 1, {2, 2}, {20, 20}};
constexpr sqlite::WalPosition kFrameFive{{1, 1}, 5, {15, 15}};

struct WalCursorTest : testing::Test {
  WalCursorTest() { cursor.reset(kFrameFive); }
  CaptureCounters counters;
  WalCursor cursor{counters};
};

TEST_F(WalCursorTest, ResumedPositionIsKeptOnceItsHeaderIsRead) {
  EXPECT_FALSE(cursor.has_frames());
  cursor.follow(kFirstGeneration);
  EXPECT_TRUE(cursor.has_frames());
  EXPECT_EQ(cursor.position(), kFrameFive);
}

TEST_F(WalCursorTest, NewGenerationStartsAtFrameZero) {
  cursor.note_checksum_gap();
  cursor.follow(kSecondGeneration);
  EXPECT_EQ(cursor.position(), (sqlite::WalPosition{{2, 2}, 0, {20, 20}}));
  EXPECT_FALSE(cursor.has_checksum_gap());
}

TEST_F(WalCursorTest, UndoneRestartReturnsToThePreviousPosition) {
  cursor.follow(kSecondGeneration);
  cursor.follow(kFirstGeneration);
  EXPECT_EQ(cursor.position(), kFrameFive);
}

TEST_F(WalCursorTest, ResetForgetsThePreviousGeneration) {
  cursor.follow(kSecondGeneration);
  cursor.reset({});
  cursor.follow(kFirstGeneration);
  EXPECT_EQ(cursor.position().frame, 0u);
}

TEST(PendingCommit, LoggedFramesSurviveARepeatedWrite) {
  PendingCommit commit;
  commit.set_logged({{{2, 5}}, 3, kFrameFive}, 2);
  commit.release_writer();
  EXPECT_EQ(commit.state(), PendingCommit::State::unresolved);
  commit.block_writer();
  ASSERT_EQ(commit.state(), PendingCommit::State::logged);
  EXPECT_EQ(commit.frames()->end, kFrameFive);
}

TEST(PendingCommit, ResolvingDoesNotReleaseTheWriter) {
  PendingCommit commit;
  commit.set_logged({}, 0);
  commit.resolve();
  EXPECT_TRUE(commit.blocks_writer());
  EXPECT_EQ(commit.frames(), nullptr);
  commit.release_writer();
  EXPECT_EQ(commit.state(), PendingCommit::State::none);
}

TEST(DurabilityTracker, DirectoriesStartUnsynced) {
  DurabilityTracker tracker;
  const auto plan = tracker.plan({});
  EXPECT_TRUE(plan.names && plan.ancestors);
  tracker.complete(plan, false);
  EXPECT_TRUE(tracker.is_durable({}));
}

TEST(DurabilityTracker, FileNeedsASyncOnlyAfterACaptureFromIt) {
  DurabilityTracker tracker;
  tracker.file_changed();
  EXPECT_FALSE(tracker.plan({}).file);
  tracker.captured_from_file();
  EXPECT_TRUE(tracker.plan({}).file);
  tracker.file_synced(tracker.file_changes());
  EXPECT_FALSE(tracker.plan({}).file);
}

TEST(DurabilityTracker, ChangesDuringASyncNeedAnotherSync) {
  DurabilityTracker tracker;
  tracker.captured_from_file();
  const auto first = tracker.plan({});
  tracker.file_changed();
  tracker.names_changed();
  tracker.journal_ended();
  tracker.complete(first, true);
  const auto second = tracker.plan({});
  EXPECT_TRUE(second.file && second.names && second.journal);
  tracker.complete(second, false);
  tracker.complete(first, true);  // an older sync can finish last
  EXPECT_TRUE(tracker.is_durable({}));
}

TEST(DurabilityTracker, ClientSyncDoesNotCoverAnotherCommitInTheSameFrames) {
  DurabilityTracker tracker;
  tracker.set_client_synced(kFrameFive);
  EXPECT_FALSE(tracker.plan(kFrameFive).wal);
  EXPECT_TRUE(tracker.plan(sqlite::WalPosition{{1, 1}, 5, {99, 99}}).wal);
  tracker.reset_wal();
  EXPECT_TRUE(tracker.plan(kFrameFive).wal);
}

}  // namespace
}  // namespace sluice::storage
