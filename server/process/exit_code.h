// How the process reports its outcome.
#pragma once

#include <cstdio>
#include <string>

#include "base/utf8.h"

namespace sluice::server {

/// See docs/reference/cli.md.
enum ExitCode : int {
  kExitOk = 0,
  kExitFailure = 1,          ///< the operation failed; `verify` found a mismatch
  kExitUsage = 2,            ///< wrong flags or configuration
  kExitUnreachable = 3,      ///< a client command cannot reach the node
  kExitNotExecutable = 126,  ///< as in the shell: the application cannot be executed
  kExitNotFound = 127,       ///< as in the shell: the application does not exist
};

/// Prints "sluice: MESSAGE" to standard error.
inline void print_error(const std::string& message) {
  std::fprintf(stderr, "sluice: %s\n", printable(message).c_str());
}

}  // namespace sluice::server
