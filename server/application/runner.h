// The runner is the process that starts, restarts, stops and kills the application, as the node requests
// (decision 0042). It does not depend on the node for killing, so it also does that when the node hangs or
// has been killed. The supervisor starts it as `sluice internal-run`. In another container than the node's,
// it is `sluice cluster run --socket`.
#pragma once

#include <string>
#include <vector>

#include "base/errors.h"
#include "config/config.h"
#include "process/app_runner.h"

namespace sluice::server {

/// For the supervisor. Starts a runner for the commands of `config`, and sets `socket` to the node's end of
/// their connection. It first kills what an earlier runner of the reserved `data_dir` has left.
Result<Child> start_runner(const Config& config, int data_dir, UniqueFd& socket);

/// The main functions of the two kinds of runner. They return the exit code. The process must be
/// single-threaded.
Result<int> run_for_supervisor(int socket_fd);
/// Listens at `socket_path` for a node with `run-on: primary`.
Result<int> run_for_socket(const std::string& socket_path, std::vector<std::string> command);

}  // namespace sluice::server
