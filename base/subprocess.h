// Starts child processes and waits for them. All functions are thread-safe.
//
// exec closes the child's copies of close-on-exec descriptors, and closing a file on a FUSE mount can wait
// for a FLUSH reply. If this process has files of its own mount open, a child can therefore block until
// the mount is served. Never start a child from a FUSE worker.
#pragma once

#include <sys/types.h>

#include <chrono>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "base/errors.h"
#include "base/fd.h"
#include "base/function_ref.h"

namespace sluice {

/// The child's signal mask. `reset` unblocks all signals and also restores the default action of SIGPIPE.
enum class ChildSignals { inherited, blocked, unblocked, reset };

/// This process's environment as NAME=VALUE entries, except those that start with one of `prefixes`.
std::vector<std::string> environment_without(const std::vector<std::string>& prefixes);

struct SpawnOptions {
  std::vector<std::string> argv;  ///< not empty; argv[0] is looked up in PATH
  bool subcommand = false;        ///< run this program as `sluice ARGV...` instead
  std::vector<std::string> environment = environment_without({});
  std::map<int, int> descriptors;  ///< number in the child -> descriptor of this process
  ChildSignals signals = ChildSignals::inherited;
};

/// Starts a child with posix_spawn(3); the caller must reap it. Errc::not_found: no such program.
Result<pid_t> spawn_process(SpawnOptions options);

/// Forks, calls `prepare` (which must be async-signal-safe) in the child, and executes the open file
/// `executable`. Does not wait for the exec; if that fails, the child exits with status 127.
Result<pid_t> fork_exec(int executable, std::vector<std::string> argv, std::vector<std::string> environment,
                        FunctionRef<void()> prepare);

struct ProcessOutcome {
  int exit_code = 0;       ///< see shell_exit_code()
  bool timed_out = false;  ///< the timeout expired or the caller cancelled
  std::string message;     ///< about the first 4 KiB of standard error, without trailing newlines
};

/// Spawns a child and reads its standard error until end of file, `timeout`, or `cancelled` returns true
/// (polled every 250 ms). Kills a child that has not exited by then, and abandons one that survives that.
Result<ProcessOutcome> run_process(SpawnOptions options, std::chrono::milliseconds timeout,
                                   const std::function<bool()>& cancelled = {});

/// Converts a waitpid(2) status to the exit code, or to 128 + the number of the fatal signal.
int shell_exit_code(int status);
/// Waits for the child to exit and returns its shell_exit_code().
Result<int> reap_process(pid_t pid);
/// A descriptor that becomes readable when all threads of `pid` have exited. On failure, see errno.
UniqueFd open_pidfd(pid_t pid);
/// True if `fd` becomes readable or is hung up within `timeout_ms`.
bool wait_readable(int fd, int timeout_ms);

}  // namespace sluice
