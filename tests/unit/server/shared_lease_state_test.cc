#include "server/supervisor/shared_lease_state.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include <filesystem>
#include <thread>

#include "storage/wal/write_stop.h"
#include "tests/support/temp_dir.h"

namespace sluice::server {
namespace {

using namespace std::chrono_literals;

/// Passes stored descriptors to successive processes, as the supervisor does.
class Kept final : public DescriptorStore {
 public:
  bool has(const std::string&) const override { return static_cast<bool>(fd_); }
  UniqueFd take(const std::string&) override { return fd_ ? duplicate(fd_.get()) : UniqueFd(); }
  Result<void> keep(const std::string&, int fd) override {
    fd_ = duplicate(fd);
    return {};
  }
  void drop(const std::string&) override { fd_ = UniqueFd(); }

 private:
  static UniqueFd duplicate(int fd) { return UniqueFd(::fcntl(fd, F_DUPFD_CLOEXEC, 0)); }
  UniqueFd fd_;
};

class NamedLease final : public cluster::Lease {
 public:
  NamedLease(std::uint64_t epoch, std::string identity) : epoch_(epoch), identity_(std::move(identity)) {}
  Epoch epoch() const override { return epoch_; }
  MonotonicTime expires() const override { return ends; }
  Duration renew_interval() const override { return 1s; }
  Result<void> renew(MonotonicTime) override { return {}; }
  Result<void> release(MonotonicTime) override { return {}; }
  std::string identity() const override { return identity_; }

  MonotonicTime ends = system_clock().now() + 1h;

 private:
  const Epoch epoch_;
  const std::string identity_;
};

std::unique_ptr<SharedLeaseState> open(Kept& kept) {
  auto state = SharedLeaseState::open(kept);
  EXPECT_TRUE(state.has_value()) << state.error().message;
  return std::move(*state);
}

TEST(SharedLeaseState, LeaseSurvivesHotRestart) {
  Kept kept;
  const auto state = open(kept);
  EXPECT_FALSE(state->lease());
  EXPECT_FALSE(state->writable());
  NamedLease lease(7, "lease-7");
  state->note(&lease);
  lease.ends += 1s;
  state->note(&lease);
  state->set_writable(true);

  const auto next = open(kept);
  ASSERT_TRUE(next->lease());
  EXPECT_EQ(next->lease()->epoch, Epoch(7));
  EXPECT_EQ(next->lease()->identity, "lease-7");
  EXPECT_EQ(next->lease()->expires, lease.ends) << "the last renewal's";
  EXPECT_TRUE(next->writable());

  next->note(nullptr);
  EXPECT_FALSE(state->lease());
  EXPECT_EQ(state->ends(), lease.ends) << "writers must be stopped by this time";
}

TEST(SharedLeaseState, LeaseWithoutUsableIdentityIsNotResumed) {
  Kept kept;
  const auto state = open(kept);
  for (const std::string& identity : {std::string(), std::string(2001, 'x')}) {
    NamedLease lease(7, identity);
    state->note(&lease);
    EXPECT_FALSE(state->lease());
    EXPECT_EQ(state->ends(), lease.ends);
  }
}

TEST(SharedLeaseState, RejectsInvalidStateFile) {
  Kept kept;
  const UniqueFd file(::memfd_create("other", MFD_CLOEXEC));
  ASSERT_TRUE(kept.keep("", file.get()).has_value());
  EXPECT_TRUE(SharedLeaseState::open(kept).has_error());
  ASSERT_EQ(::ftruncate(file.get(), 8192), 0);
  EXPECT_TRUE(SharedLeaseState::open(kept).has_error());
}

// After a kill at any point, the state holds either a lease with its matching identity or no lease.
TEST(SharedLeaseState, LeaseUpdateIsAtomicUnderKill) {
  Kept kept;
  const auto state = open(kept);
  const std::string tail(1500, 'x');
  int found = 0;
  for (int round = 0; round < 100; ++round) {
    int ends[2];
    ASSERT_EQ(::pipe(ends), 0);
    const UniqueFd started(ends[0]);
    const pid_t process = ::fork();
    ASSERT_GE(process, 0);
    if (process == 0) {
      for (std::uint64_t epoch = 1;; ++epoch) {
        const NamedLease lease(epoch, tail + std::to_string(epoch) + tail.substr(1100));
        state->note(&lease);
        if (epoch == 1) ::close(ends[1]);
      }
    }
    ::close(ends[1]);
    char unused = 0;
    EXPECT_EQ(::read(started.get(), &unused, 1), 0);  // waits for the first update
    std::this_thread::sleep_for(std::chrono::microseconds(500 + 37 * round));
    ASSERT_EQ(::kill(process, SIGKILL), 0);
    ASSERT_EQ(::waitpid(process, nullptr, 0), process);
    const auto lease = state->lease();
    if (!lease) continue;
    ++found;
    EXPECT_EQ(lease->identity, tail + std::to_string(lease->epoch.value()) + tail.substr(1100));
  }
  EXPECT_GT(found, 0);
}

TEST(SharedLeaseState, ImmutableWalRejectsWrites) {
  const test::TempDir dir;
  if (storage::can_be_immutable(dir.path()).has_error())
    GTEST_FAIL() << "this test needs a file system with immutable files";
  std::filesystem::create_directory(dir.file("below"));
  const auto writer = [&dir](const std::string& name) {
    return UniqueFd(::open(dir.file(name).c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600));
  };
  const auto writes = [](const UniqueFd& file) { return ::write(file.get(), "x", 1) == 1; };
  const UniqueFd one = writer("one-wal");
  const UniqueFd two = writer("below/two-wal");
  const UniqueFd database = writer("one");

  Kept kept;
  const auto state = open(kept);
  state->set_writable(true);
  state->stop_writers(dir.path());
  EXPECT_TRUE(state->frozen());
  EXPECT_FALSE(state->writable());
  EXPECT_FALSE(writes(one));
  EXPECT_FALSE(writes(two));
  EXPECT_TRUE(writes(database));

  EXPECT_TRUE(storage::set_wals_immutable(dir.path(), false, {"below/two"}).has_value());
  EXPECT_TRUE(writes(one));
  EXPECT_FALSE(writes(two));
  EXPECT_TRUE(storage::set_wals_immutable(dir.path(), false).has_value());
  EXPECT_TRUE(writes(two));
}

}  // namespace
}  // namespace sluice::server
