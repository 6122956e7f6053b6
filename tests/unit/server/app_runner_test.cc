#include "process/app_runner.h"

#include <gtest/gtest.h>
#include <sys/socket.h>
#include <sys/un.h>

#include <cstddef>
#include <cstdlib>
#include <thread>

namespace sluice::server {
namespace {

Child start_shell(const std::string& script) {
  auto child = Child::spawn(application_options({"sh", "-c", script}));
  EXPECT_TRUE(child);
  return std::move(*child);
}

class AppRunnerTest : public ::testing::Test {
 protected:
  void SetUp() override {
    auto signals = Signals::create();
    ASSERT_TRUE(signals);
    signals_.emplace(std::move(*signals));
  }
  /// Returns the exit code, or -1 if the child still runs after 30 s.
  int wait(Child child) {
    for (int i = 0; i < 300 && !child.try_wait(); ++i) EXPECT_TRUE(signals_->wait(100));
    return child.try_wait().value_or(-1);
  }
  std::optional<Signals> signals_;
};

TEST_F(AppRunnerTest, ExitCodePassesThrough) {
  EXPECT_EQ(wait(start_shell("exit 0")), 0);
  EXPECT_EQ(wait(start_shell("exit 42")), 42);
}

TEST_F(AppRunnerTest, KilledBySignalIs128PlusN) {
  EXPECT_EQ(wait(start_shell("kill -9 $$")), 128 + 9);
}

TEST_F(AppRunnerTest, ReceivesSignalsForTheApplication) {
  for (const int number : {SIGTERM, SIGINT, SIGQUIT, SIGHUP, SIGUSR1, SIGUSR2, SIGWINCH, SIGALRM}) {
    ASSERT_EQ(::kill(::getpid(), number), 0);
    const auto received = signals_->wait(10'000);
    ASSERT_TRUE(received && *received);
    EXPECT_EQ((*received)->number, number);
  }
}

TEST_F(AppRunnerTest, ChildHasSignalsUnblockedAndSigpipeDefault) {
  // "yes" dies of SIGPIPE only if it is not ignored.
  EXPECT_EQ(wait(start_shell("yes | head -1 >/dev/null; exit 3")), 3);
  EXPECT_EQ(wait(start_shell("kill -TERM $$; exit 5")), 128 + SIGTERM);
}

TEST_F(AppRunnerTest, MissingProgram) {
  const auto child = Child::spawn(application_options({"/no/such/program"}));
  ASSERT_TRUE(child.has_error());
  EXPECT_EQ(child.error().code, Errc::not_found);
}

TEST_F(AppRunnerTest, NotExecutable) {
  const auto child = Child::spawn(application_options({"/etc/passwd"}));
  ASSERT_TRUE(child.has_error());
  EXPECT_NE(child.error().code, Errc::not_found);
}

TEST(ServiceManagerTest, NotifiesSocketAndHidesItFromApplication) {
  const std::string name = "@sluice-test-" + std::to_string(::getpid());
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  name.copy(address.sun_path, name.size());
  address.sun_path[0] = 0;
  const UniqueFd manager(::socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0));
  const auto length = static_cast<socklen_t>(offsetof(sockaddr_un, sun_path) + name.size());
  ASSERT_EQ(::bind(manager.get(), reinterpret_cast<const sockaddr*>(&address), length), 0);
  ::setenv("NOTIFY_SOCKET", name.c_str(), 1);
  const ServiceManager service_manager;
  EXPECT_EQ(::getenv("NOTIFY_SOCKET"), nullptr);
  service_manager.notify("READY=1");
  char text[32] = {};
  EXPECT_EQ(::recv(manager.get(), text, sizeof text, MSG_DONTWAIT), 7);
  EXPECT_STREQ(text, "READY=1");
  ServiceManager().notify("READY=1");  // none: nothing happens
}

TEST_F(AppRunnerTest, WaitTimesOut) {
  auto received = signals_->wait(0);
  while (received && *received) received = signals_->wait(0);  // SIGCHLDs of the cases before
  received = signals_->wait(1);
  ASSERT_TRUE(received);
  EXPECT_FALSE(received->has_value());
}

}  // namespace
}  // namespace sluice::server
