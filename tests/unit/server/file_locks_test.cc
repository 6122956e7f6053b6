// Tests the primary's table of locks on ordinary files (decision 0046).
#include "server/forwarding/file_locks.h"

#include <gtest/gtest.h>

namespace sluice::server {
namespace {

using enum storage::LockPurpose;

class FileLocksTest : public testing::Test, public Clock {
 protected:
  class Replica final : public replication::ForwardingPeer {
   public:
    Replica() : ForwardingPeer("replica", Epoch(1)) {}
    void send(const replication::Message&, ByteView) override {}
  };
  static storage::FileLock exclusive(std::uint64_t owner) { return {7, owner, true, {{{0, 10}, true}}}; }
  static storage::FileLock nothing(std::uint64_t owner) { return {7, owner, true}; }
  MonotonicTime now() const override { return now_; }
  std::int64_t wall_ms() const override { return 0; }

  MonotonicTime now_ = monotonic_now();
  Replica one_;
  Replica two_;
  FileLocks locks_{*this};
};

TEST_F(FileLocksTest, FirstWaiterPrecedesAClientThatLocksAgain) {
  EXPECT_EQ(locks_.set(&one_, exclusive(1), wait), 0);
  EXPECT_EQ(locks_.set(&two_, exclusive(2), wait), EAGAIN);
  EXPECT_EQ(locks_.set(&one_, nothing(1), confirm), 0);
  EXPECT_EQ(locks_.set(&one_, exclusive(1), wait), EAGAIN);
  EXPECT_EQ(locks_.set(&two_, exclusive(2), wait), 0);
}

TEST_F(FileLocksTest, LockOfADisconnectedNodeStaysUntilAnotherOwnerNeedsIt) {
  EXPECT_EQ(locks_.set(&one_, exclusive(1), attempt), 0);
  locks_.disconnected(&one_);
  EXPECT_EQ(locks_.set(&two_, exclusive(2), attempt), EBUSY);
  now_ += 10 * FileLocks::kGracePeriod;
  EXPECT_EQ(locks_.set(&one_, exclusive(1), confirm), 0);
  EXPECT_EQ(locks_.set(&two_, exclusive(2), attempt), EAGAIN);

  locks_.disconnected(&one_);
  now_ += FileLocks::kGracePeriod;
  EXPECT_EQ(locks_.set(&two_, exclusive(2), attempt), 0);
  EXPECT_EQ(locks_.set(&two_, nothing(2), confirm), 0);
  EXPECT_EQ(locks_.set(&one_, exclusive(1), confirm), ENOLCK);
}

TEST_F(FileLocksTest, NewPrimaryTakesConfirmationsFirst) {
  locks_.begin_grace_period([](std::uint64_t file) { return file == 8; });
  EXPECT_EQ(locks_.set(&two_, {8, 2, true, {{{0, 10}, true}}}, attempt), 0);
  EXPECT_EQ(locks_.set(&two_, exclusive(2), attempt), EBUSY);
  EXPECT_EQ(locks_.set(&one_, exclusive(1), confirm), 0);
  now_ += FileLocks::kGracePeriod;
  EXPECT_EQ(locks_.set(&two_, exclusive(2), attempt), EAGAIN);
}

}  // namespace
}  // namespace sluice::server
