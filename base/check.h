// CHECK asserts a condition that only a bug can violate, in every build type. Report bad input, corrupt files
// and hostile peers with an Error instead.
#pragma once

namespace sluice {
/// Prints the message with file and line to standard error and aborts.
[[noreturn]] void check_failed(const char* expression, const char* file, int line);
}  // namespace sluice

#define CHECK(condition)                                      \
  do {                                                        \
    if (!(condition)) [[unlikely]]                            \
      ::sluice::check_failed(#condition, __FILE__, __LINE__); \
  } while (false)
