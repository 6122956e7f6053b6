#include "base/check.h"

#include <execinfo.h>
#include <unistd.h>

#include <array>
#include <cstdio>
#include <cstdlib>

namespace sluice {

void check_failed(const char* expression, const char* file, int line) {
  std::fprintf(stderr, "sluice: CHECK failed: %s at %s:%d (this is a bug; please report it)\n", expression,
               file, line);
  std::fflush(stderr);
  // The call stack identifies the caller. Resolve its offsets with addr2line and an unstripped binary.
  std::array<void*, 32> frames{};
  ::backtrace_symbols_fd(frames.data(), ::backtrace(frames.data(), frames.size()), STDERR_FILENO);
  std::abort();
}

}  // namespace sluice
