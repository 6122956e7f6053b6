// Tests processes that cannot exit because one of their threads waits for the mount that they serve. The
// mount is a bare FUSE connection whose requests the test answers.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <linux/fuse.h>
#include <poll.h>
#include <sys/mount.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <chrono>
#include <csignal>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <string>
#include <thread>
#include <vector>

#include "server/supervisor/connection_watch.h"
#include "server/supervisor/worker_process.h"
#include "tests/support/temp_dir.h"
#include "tests/support/unmount_on_signals.h"

namespace sluice::server {
namespace {

using std::chrono::steady_clock;
constexpr int kPatience_ms = 30'000;

enum class Dies { killed, main_crashes, other_thread_crashes };
enum class Watch { no, aborts };

class DyingProcess : public testing::TestWithParam<Dies> {
 protected:
  void SetUp() override {
    device_ = UniqueFd(::open("/dev/fuse", O_RDWR | O_CLOEXEC));
    const std::string options =
        "fd=" + std::to_string(device_.get()) + ",rootmode=40000,user_id=0,group_id=0";
    ASSERT_EQ(::mount("test", directory_.path().c_str(), "fuse", 0, options.c_str()), 0)
        << std::strerror(errno);
    mounted_ = true;
    test::unmount_on_signals(directory_.path());
    ASSERT_GT(::read(device_.get(), buffer_.data(), buffer_.size()), 0);
    struct {
      fuse_out_header header;
      fuse_init_out init;
    } answer{};
    answer.header = {sizeof answer, 0, 0};
    std::memcpy(&answer.header.unique, buffer_.data() + offsetof(fuse_in_header, unique),
                sizeof answer.header.unique);
    answer.init.major = FUSE_KERNEL_VERSION;
    answer.init.minor = 31;
    answer.init.max_write = 4096;
    ASSERT_EQ(::write(device_.get(), &answer, sizeof answer), static_cast<ssize_t>(sizeof answer));
  }
  void TearDown() override {
    if (pid_ > 0) ::kill(pid_, SIGKILL);
    if (mounted_) ::umount2(directory_.path().c_str(), MNT_FORCE | MNT_DETACH);  // aborts the connection
    device_.reset();
    if (pid_ > 0 && !reaped_) ::waitpid(pid_, nullptr, 0);
  }

  /// Starts the process, which dies as soon as one of its threads waits for an answer that it will not give.
  void start(Watch watch) {
    std::array<int, 2> ends{};
    ASSERT_EQ(::pipe2(ends.data(), O_CLOEXEC), 0);
    aborted_ = UniqueFd(ends[0]);
    UniqueFd write_end(ends[1]);
    pid_ = ::fork();
    ASSERT_GE(pid_, 0);
    if (pid_ == 0) die(watch, write_end.get());
    ended_ = UniqueFd(static_cast<int>(::syscall(SYS_pidfd_open, pid_, 0)));
  }

  [[noreturn]] void die(Watch watch, int write_end) {
    const rlimit no_core{1, 1};  // enough for the kernel to begin with it
    ::setrlimit(RLIMIT_CORE, &no_core);
    ::signal(SIGSEGV, SIG_DFL);
    if (watch != Watch::no) start_watch(write_end);
    std::thread([this] { ::open(directory_.file("name").c_str(), O_RDONLY | O_CLOEXEC); }).detach();
    std::thread([] {
      for (;;) ::pause();
    }).detach();
    if (::read(device_.get(), buffer_.data(), buffer_.size()) <= 0) ::_exit(1);
    if (GetParam() == Dies::killed) ::kill(::getpid(), SIGKILL);
    if (GetParam() == Dies::main_crashes) crash();
    std::thread(crash).detach();
    for (;;) ::pause();
  }
  static void crash() { ::syscall(SYS_tgkill, ::getpid(), ::syscall(SYS_gettid), SIGSEGV); }

  void start_watch(int write_end) {
    const pid_t daemon = ::getpid();
    sigset_t told;
    sigemptyset(&told);
    sigaddset(&told, SIGUSR1);
    ::sigprocmask(SIG_BLOCK, &told, nullptr);
    if (::fork() != 0) return;
    const int aborted = ::fcntl(write_end, F_DUPFD, 10);
    ::dup2(aborted, kWatchedConnection);
    ::_exit(watch_connection(daemon).has_error() ? 1 : 0);
  }

  void expect_end() {
    pollfd ended{ended_.get(), POLLIN, 0};
    ASSERT_EQ(::poll(&ended, 1, kPatience_ms), 1) << "it still waits";
    int status = 0;
    ASSERT_EQ(::waitpid(pid_, &status, 0), pid_);
    reaped_ = true;
    ASSERT_TRUE(WIFSIGNALED(status));
    EXPECT_EQ(WTERMSIG(status), GetParam() == Dies::killed ? SIGKILL : SIGSEGV);
  }

  test::TempDir directory_;
  std::vector<std::byte> buffer_ = std::vector<std::byte>(kRequestSpace);
  UniqueFd device_;
  UniqueFd aborted_;  ///< hears of the watch's attempt to abort the connection
  UniqueFd ended_;
  bool mounted_ = false;
  bool reaped_ = false;
  pid_t pid_ = -1;
};

TEST_P(DyingProcess, ExitsWhenItsRequestIsAnswered) {
  start(Watch::no);
  const auto deadline = steady_clock::now() + std::chrono::milliseconds(kPatience_ms);
  while (!(is_dying(pid_) && exit_blocker(pid_) == ExitBlocker::mount)) {
    ASSERT_LT(steady_clock::now(), deadline) << "the process was not detected as stuck";
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
  EXPECT_EQ(pending_exit_status(pid_) == SIGKILL, GetParam() == Dies::killed);
  EXPECT_EQ(fail_pending_requests(device_.get(), pid_, buffer_), 1u);
  expect_end();
}

// One thread invalidates cached pages while a client's unanswered READ keeps one of the pages locked.
class DyingProcessThatWaitsForAPage : public DyingProcess {
 protected:
  template <class Body>
  void answer(std::uint64_t unique, const Body& body) {
    struct {
      fuse_out_header header;
      Body body;
    } out{};
    out.header = {sizeof out, 0, unique};
    out.body = body;
    if (::write(device_.get(), &out, sizeof out) != static_cast<ssize_t>(sizeof out)) ::_exit(2);
  }
  static fuse_attr file() {
    fuse_attr attr{};
    attr.ino = kFile;
    attr.size = 4096;
    attr.mode = S_IFREG | 0644;
    attr.nlink = 1;
    return attr;
  }
  [[noreturn]] void serve_until_read() {
    for (;;) {
      if (::read(device_.get(), buffer_.data(), buffer_.size()) <= 0) ::_exit(1);
      fuse_in_header in{};
      std::memcpy(&in, buffer_.data(), sizeof in);
      if (in.opcode == FUSE_LOOKUP) {
        fuse_entry_out entry{};
        entry.nodeid = kFile;
        entry.entry_valid = entry.attr_valid = 1000;
        entry.attr = file();
        answer(in.unique, entry);
      } else if (in.opcode == FUSE_GETATTR) {
        fuse_attr_out attr{};
        attr.attr_valid = 1000;
        attr.attr = file();
        answer(in.unique, attr);
      } else if (in.opcode == FUSE_OPEN) {
        answer(in.unique, fuse_open_out{});
      } else if (in.opcode == FUSE_READ) {
        std::thread([this] {
          struct {
            fuse_out_header header;
            fuse_notify_inval_inode_out pages;
          } drop{{sizeof drop, FUSE_NOTIFY_INVAL_INODE, 0}, {kFile, 0, 0}};
          (void)!::write(device_.get(), &drop, sizeof drop);
          ::_exit(3);  // it did not wait
        }).detach();
        while (exit_blocker_of_threads() == 0) std::this_thread::sleep_for(std::chrono::milliseconds(1));
        ::kill(::getpid(), SIGKILL);
      }
    }
  }
  /// Threads of this process that wait for a page.
  static int exit_blocker_of_threads() {
    int count = 0;
    for (const auto& task : std::filesystem::directory_iterator("/proc/self/task")) {
      std::ifstream in(task.path() / "wchan");
      std::string where;
      in >> where;
      count += where.find("folio") != std::string::npos ? 1 : 0;
    }
    return count;
  }
  static constexpr std::uint64_t kFile = 2;
};

TEST_P(DyingProcessThatWaitsForAPage, IsRecognisedAndCannotBeFreedByAnswers) {
  pid_ = ::fork();
  ASSERT_GE(pid_, 0);
  if (pid_ == 0) serve_until_read();
  ended_ = UniqueFd(static_cast<int>(::syscall(SYS_pidfd_open, pid_, 0)));
  const pid_t client = ::fork();
  ASSERT_GE(client, 0);
  if (client == 0) {
    ::alarm(kPatience_ms / 1000);
    char byte = 0;
    const int fd = ::open(directory_.file("name").c_str(), O_RDONLY | O_CLOEXEC);
    ::_exit(fd >= 0 && ::pread(fd, &byte, 1, 0) < 0 ? errno : 0);
  }
  const auto deadline = steady_clock::now() + std::chrono::milliseconds(kPatience_ms);
  while (!(is_dying(pid_) && exit_blocker(pid_, directory_.path()) == ExitBlocker::mount)) {
    if (pollfd ended{ended_.get(), POLLIN, 0}; ::poll(&ended, 1, 0) == 1) {
      std::puts("This does not apply here: the kernel lets a killed thread stop waiting for a page.");
      ::kill(client, SIGKILL);
      return expect_end();
    }
    ASSERT_LT(steady_clock::now(), deadline) << "the process was not detected as stuck";
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
  EXPECT_EQ(fail_pending_requests(device_.get(), pid_, buffer_), 0u) << "the READ is for the next worker";
  EXPECT_EQ(pending_exit_status(pid_), SIGKILL);
  ::umount2(directory_.path().c_str(), MNT_FORCE | MNT_DETACH);
  mounted_ = false;
  expect_end();
  ASSERT_EQ(::waitpid(client, nullptr, 0), client);
}

TEST_P(DyingProcess, WatchAbortsTheConnection) {
  start(Watch::aborts);
  pollfd aborted{aborted_.get(), POLLIN, 0};
  ASSERT_EQ(::poll(&aborted, 1, kPatience_ms), 1) << "the watch does nothing";
  char text = '\0';
  ASSERT_EQ(::read(aborted_.get(), &text, 1), 1);
  EXPECT_EQ(text, '1');
  ::umount2(directory_.path().c_str(), MNT_FORCE | MNT_DETACH);
  mounted_ = false;
  expect_end();
}

std::string name_of(const testing::TestParamInfo<Dies>& info) {
  constexpr std::array kNames{"Killed", "MainThreadCrashes", "OtherThreadCrashes"};
  return kNames[static_cast<std::size_t>(info.param)];
}
INSTANTIATE_TEST_SUITE_P(All, DyingProcess,
                         testing::Values(Dies::killed, Dies::main_crashes, Dies::other_thread_crashes),
                         name_of);
INSTANTIATE_TEST_SUITE_P(Once, DyingProcessThatWaitsForAPage, testing::Values(Dies::killed), name_of);

}  // namespace
}  // namespace sluice::server
