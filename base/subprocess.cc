#include "base/subprocess.h"

#include <fcntl.h>
#include <poll.h>
#include <spawn.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <csignal>

namespace sluice {
namespace {

std::vector<char*> c_strings(std::vector<std::string>& words) {
  std::vector<char*> pointers;
  for (std::string& word : words) pointers.push_back(word.data());
  pointers.push_back(nullptr);
  return pointers;
}

void set_child_signals(posix_spawnattr_t& attributes, ChildSignals signals) {
  if (signals == ChildSignals::inherited) return;
  sigset_t mask;
  sigemptyset(&mask);
  sigset_t defaults = mask;
  if (signals == ChildSignals::blocked) sigfillset(&mask);
  if (signals == ChildSignals::reset) sigaddset(&defaults, SIGPIPE);
  posix_spawnattr_setsigmask(&attributes, &mask);
  posix_spawnattr_setsigdefault(&attributes, &defaults);
  posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF);
}

}  // namespace

std::vector<std::string> environment_without(const std::vector<std::string>& prefixes) {
  std::vector<std::string> variables;
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view text = *entry;
    const auto matches = [text](const std::string& prefix) { return text.starts_with(prefix); };
    if (std::none_of(prefixes.begin(), prefixes.end(), matches)) variables.emplace_back(text);
  }
  return variables;
}

Result<pid_t> spawn_process(SpawnOptions options) {
  const std::string what = (options.subcommand ? "start sluice " : "start ") + options.argv.at(0);
  if (options.subcommand) options.argv.insert(options.argv.begin(), "sluice");
  const std::vector<char*> argv = c_strings(options.argv);
  const std::vector<char*> envp = c_strings(options.environment);
  // Copy the sources above the highest target, so that no dup2 overwrites a later source.
  std::map<int, UniqueFd> copies;
  for (const auto& [target, source] : options.descriptors) {
    UniqueFd copy(::fcntl(source, F_DUPFD_CLOEXEC, options.descriptors.rbegin()->first + 1));
    if (!copy) return errno_error(what, errno);
    copies.emplace(target, std::move(copy));
  }
  posix_spawn_file_actions_t actions;
  posix_spawn_file_actions_init(&actions);
  for (const auto& [target, copy] : copies) posix_spawn_file_actions_adddup2(&actions, copy.get(), target);
  posix_spawnattr_t attributes;
  posix_spawnattr_init(&attributes);
  set_child_signals(attributes, options.signals);
  const char* const program = options.subcommand ? "/proc/self/exe" : argv[0];
  pid_t pid = -1;
  const int err = ::posix_spawnp(&pid, program, &actions, &attributes, argv.data(), envp.data());
  posix_spawnattr_destroy(&attributes);
  posix_spawn_file_actions_destroy(&actions);
  if (err != 0) return errno_error(what, err);
  return pid;
}

Result<pid_t> fork_exec(int executable, std::vector<std::string> argv, std::vector<std::string> environment,
                        FunctionRef<void()> prepare) {
  const std::vector<char*> arguments = c_strings(argv);
  const std::vector<char*> envp = c_strings(environment);
  const pid_t pid = ::fork();
  if (pid < 0) return errno_error("fork", errno);
  if (pid > 0) return pid;
  prepare();
  ::execveat(executable, "", arguments.data(), envp.data(), AT_EMPTY_PATH);
  ::_exit(127);
}

Result<ProcessOutcome> run_process(SpawnOptions options, std::chrono::milliseconds timeout,
                                   const std::function<bool()>& cancelled) {
  std::array<int, 2> ends{};
  if (::pipe2(ends.data(), O_CLOEXEC) != 0) return errno_error("pipe", errno);
  const UniqueFd reader(ends[0]);
  UniqueFd writer(ends[1]);
  options.descriptors[STDERR_FILENO] = writer.get();
  TRY_ASSIGN(const pid_t pid, spawn_process(std::move(options)));
  writer.reset();
  ProcessOutcome outcome;
  const UniqueFd exited = open_pidfd(pid);
  bool reading = true;
  for (const auto deadline = std::chrono::steady_clock::now() + timeout;;) {
    outcome.timed_out = std::chrono::steady_clock::now() >= deadline || (cancelled && cancelled());
    if (outcome.timed_out) break;
    if (!reading && (!exited || wait_readable(exited.get(), 250))) break;
    if (!reading || !wait_readable(reader.get(), 250)) continue;
    std::array<char, 1024> buffer{};
    const ssize_t n = ::read(reader.get(), buffer.data(), buffer.size());
    reading = n > 0;
    if (reading && outcome.message.size() < 4096)
      outcome.message.append(buffer.data(), static_cast<std::size_t>(n));
  }
  if (outcome.timed_out) {
    // A set-user-ID child may refuse the signal, and a child in uninterruptible sleep ignores it.
    constexpr int kKillWaitMs = 10'000;
    if (::kill(pid, SIGKILL) != 0 || (exited && !wait_readable(exited.get(), kKillWaitMs))) {
      outcome.exit_code = 128 + SIGKILL;
      return outcome;
    }
  }
  TRY_ASSIGN(outcome.exit_code, reap_process(pid));
  while (outcome.message.ends_with('\n')) outcome.message.pop_back();
  return outcome;
}

int shell_exit_code(int status) {
  return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

Result<int> reap_process(pid_t pid) {
  int status = 0;
  while (::waitpid(pid, &status, 0) < 0)
    if (errno != EINTR) return errno_error("wait for a child process", errno);
  return shell_exit_code(status);
}

UniqueFd open_pidfd(pid_t pid) {
  return UniqueFd(static_cast<int>(::syscall(SYS_pidfd_open, pid, 0)));
}

bool wait_readable(int fd, int timeout_ms) {
  pollfd entry{fd, POLLIN, 0};
  return TEMP_FAILURE_RETRY(::poll(&entry, 1, timeout_ms)) > 0;
}

}  // namespace sluice
