#include "base/subprocess.h"

#include <fcntl.h>
#include <gtest/gtest.h>

#include <csignal>
#include <cstdlib>

namespace sluice {
namespace {

constexpr std::chrono::seconds kChildTimeout(60);

SpawnOptions shell_command(const std::string& script) {
  SpawnOptions options;
  options.argv = {"sh", "-c", script};
  return options;
}

ProcessOutcome outcome_of(const SpawnOptions& options) {
  return run_process(options, kChildTimeout).value();
}

// True if signal `number` is in the set `field` ("SigBlk" or "SigIgn", see proc(5)) of a new child.
bool child_has(const char* field, int number, ChildSignals signals) {
  SpawnOptions options;
  options.argv = {"cp", "/proc/self/status", "/dev/stderr"};
  options.signals = signals;
  const std::string status = outcome_of(options).message;
  const std::size_t value = status.find(':', status.find(field)) + 1;
  return ((std::stoull(status.substr(value), nullptr, 16) >> (number - 1)) & 1) != 0;
}

TEST(Subprocess, ReportsExitCodeAndStandardError) {
  const ProcessOutcome outcome = outcome_of(shell_command("echo one >&2; echo two >&2; exit 3"));
  EXPECT_EQ(outcome.exit_code, 3);
  EXPECT_EQ(outcome.message, "one\ntwo");
  EXPECT_FALSE(outcome.timed_out);
}

TEST(Subprocess, DrainsAndTruncatesLongOutput) {
  const ProcessOutcome outcome = outcome_of(shell_command("head -c 1000000 /dev/zero >&2"));
  EXPECT_EQ(outcome.exit_code, 0);
  EXPECT_LT(outcome.message.size(), 8192u);
}

TEST(Subprocess, MissingProgramIsNotFound) {
  SpawnOptions options;
  options.argv = {"/no/such/program"};
  const auto pid = spawn_process(options);
  ASSERT_TRUE(pid.has_error());
  EXPECT_EQ(pid.error().code, Errc::not_found);
}

TEST(Subprocess, InheritsOrFiltersTheEnvironment) {
  ::setenv("SUBPROCESS_TEST", "set", 1);
  SpawnOptions options = shell_command("echo ${SUBPROCESS_TEST-unset} >&2");
  EXPECT_EQ(outcome_of(options).message, "set");
  options.environment = environment_without({"SUBPROCESS_"});
  EXPECT_EQ(outcome_of(options).message, "unset");
  ::unsetenv("SUBPROCESS_TEST");
}

TEST(Subprocess, CanSwapTwoDescriptors) {
  const UniqueFd first(::open("/dev/null", O_RDONLY | O_CLOEXEC));
  const UniqueFd second(::open("/dev/zero", O_RDONLY | O_CLOEXEC));
  const auto path_of = [](const UniqueFd& fd) { return " /proc/self/fd/" + std::to_string(fd.get()); };
  SpawnOptions options =
      shell_command(std::string("readlink >&2").append(path_of(first)).append(path_of(second)));
  options.descriptors[first.get()] = second.get();
  options.descriptors[second.get()] = first.get();
  EXPECT_EQ(outcome_of(options).message, "/dev/zero\n/dev/null");
}

TEST(Subprocess, SetsTheSignalMask) {
  sigset_t mask;
  sigset_t saved;
  sigemptyset(&mask);
  sigaddset(&mask, SIGUSR1);
  ASSERT_EQ(::pthread_sigmask(SIG_SETMASK, &mask, &saved), 0);
  EXPECT_TRUE(child_has("SigBlk", SIGUSR1, ChildSignals::inherited));
  EXPECT_FALSE(child_has("SigBlk", SIGUSR2, ChildSignals::inherited));
  EXPECT_TRUE(child_has("SigBlk", SIGUSR2, ChildSignals::blocked));
  EXPECT_FALSE(child_has("SigBlk", SIGUSR1, ChildSignals::unblocked));
  EXPECT_FALSE(child_has("SigBlk", SIGUSR1, ChildSignals::reset));
  ::pthread_sigmask(SIG_SETMASK, &saved, nullptr);
}

TEST(Subprocess, OnlyResetRestoresSigpipe) {
  const auto saved = ::signal(SIGPIPE, SIG_IGN);
  EXPECT_TRUE(child_has("SigIgn", SIGPIPE, ChildSignals::unblocked));
  EXPECT_FALSE(child_has("SigIgn", SIGPIPE, ChildSignals::reset));
  ::signal(SIGPIPE, saved);
}

TEST(Subprocess, CancellationKillsTheChild) {
  const ProcessOutcome outcome =
      run_process(shell_command("exec sleep 600"), kChildTimeout, [] { return true; }).value();
  EXPECT_TRUE(outcome.timed_out);
  EXPECT_EQ(outcome.exit_code, 128 + SIGKILL);
}

TEST(Subprocess, TimeoutAppliesAfterTheChildClosesStandardError) {
  const ProcessOutcome outcome =
      run_process(shell_command("exec sleep 600 2>&-"), std::chrono::milliseconds(100)).value();
  EXPECT_TRUE(outcome.timed_out);
  EXPECT_EQ(outcome.exit_code, 137);
}

TEST(Subprocess, ForkExecPreparesTheChildAndRunsAnOpenFile) {
  const UniqueFd program(::open("/bin/sh", O_RDONLY | O_CLOEXEC));
  const auto lead_group = [] { ::setpgid(0, 0); };
  const pid_t pid = fork_exec(program.get(), {"sh", "-c", "exit $CODE"}, {"CODE=5"}, lead_group).value();
  EXPECT_TRUE(wait_readable(open_pidfd(pid).get(), 60'000));
  EXPECT_EQ(::getpgid(pid), pid);
  EXPECT_EQ(reap_process(pid).value(), 5);
}

TEST(Subprocess, FailedExecExitsWith127) {
  const pid_t pid = fork_exec(-1, {"none"}, {}, [] {}).value();
  EXPECT_EQ(reap_process(pid).value(), 127);
}

}  // namespace
}  // namespace sluice
