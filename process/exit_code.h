// How the process reports its outcome.
#pragma once

#include <cstdio>
#include <string>

#include "base/utf8.h"

namespace sluice {

/// See docs/reference/cli.md.
enum ExitCode : int {
  kExitOk = 0,
  kExitFailure = 1,          ///< the operation failed; `db check` found a mismatch
  kExitUsage = 2,            ///< wrong flags or configuration
  kExitUnreachable = 3,      ///< a client command cannot reach the node
  kExitNotExecutable = 126,  ///< as in the shell: the application cannot be executed
  kExitNotFound = 127,       ///< as in the shell: the application does not exist
};

/// Prints one line of output. It may contain names that users chose.
inline void print_line(const std::string& line) {
  std::puts(printable(line).c_str());
  std::fflush(stdout);  // the process may be killed
}

/// Prints "sluice: MESSAGE" to standard error.
inline void print_error(const std::string& message) {
  std::fprintf(stderr, "sluice: %s\n", printable(message).c_str());
}

}  // namespace sluice
