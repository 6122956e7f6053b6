#include "server/process/init_process.h"

#include <sys/wait.h>
#include <unistd.h>

#include "base/subprocess.h"
#include "server/process/app_runner.h"

namespace sluice::server {

// The node itself cannot call waitpid(-1), which would take the status of its own children from other
// threads.
std::optional<int> run_as_init() {
  if (::getpid() != 1) return std::nullopt;
  auto signals = Signals::create();
  const pid_t node = signals.has_value() ? ::fork() : -1;
  if (node <= 0) return std::nullopt;
  for (;;) {
    int status = 0;
    for (pid_t ended = 0; (ended = ::waitpid(-1, &status, WNOHANG)) > 0;)
      if (ended == node) return shell_exit_code(status);
    const auto received = signals->wait(-1);
    if (received && *received && (*received)->number != SIGCHLD && !(*received)->from_terminal)
      ::kill(node, (*received)->number);
  }
}

}  // namespace sluice::server
