#include "process/init_process.h"

#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cstdlib>

#include "base/subprocess.h"
#include "process/app_runner.h"

namespace sluice {
namespace {

// A traced process stops at the start of its exit, and goes on when its tracer has gone.
[[noreturn]] void guard_init(FunctionRef<void()> last_step) {
  ::prctl(PR_SET_NAME, "sluice-guard");
  sigset_t permission;
  sigemptyset(&permission);
  sigaddset(&permission, SIGUSR1);
  while (::sigwaitinfo(&permission, nullptr) < 0) continue;
  if (::ptrace(PTRACE_SEIZE, 1, nullptr, long{PTRACE_O_TRACEEXIT}) != 0) std::_Exit(kExitFailure);
  int status = 0;
  while (::waitpid(1, &status, __WALL) == 1 && status >> 16 != PTRACE_EVENT_EXIT)
    ::ptrace(PTRACE_CONT, 1, nullptr, nullptr);  // for a signal that process 1 would ignore anyway
  last_step();
  std::_Exit(kExitOk);
}

}  // namespace

// The node itself cannot call waitpid(-1), which would take the status of its own children from other
// threads.
void run_as_init(FunctionRef<void()> last_step) {
  if (::getpid() != 1) return;
  auto signals = Signals::create();
  const pid_t node = signals.has_value() ? ::fork() : -1;
  if (node <= 0) return;
  const pid_t guard = ::fork();
  if (guard == 0) guard_init(last_step);
  if (guard > 0) {
    ::prctl(PR_SET_PTRACER, guard);  // Yama otherwise lets no child trace its parent
    ::kill(guard, SIGUSR1);
  }
  for (;;) {
    int status = 0;
    for (pid_t ended = 0; (ended = ::waitpid(-1, &status, WNOHANG)) > 0;)
      if (ended == node)
        std::_Exit(shell_exit_code(status));  // a leak checker cannot inspect a traced process
    const auto received = signals->wait(-1);
    if (received && *received && (*received)->number != SIGCHLD && !(*received)->from_terminal)
      ::kill(node, (*received)->number);
  }
}

}  // namespace sluice
