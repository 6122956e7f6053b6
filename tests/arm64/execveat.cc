// With LD_PRELOAD, lets the supervisor start its worker under qemu-user 7.2, which lacks execveat(2).
#include <limits.h>
#include <stdio.h>
#include <unistd.h>

extern "C" int execveat(int file, const char*, char* const argv[], char* const envp[], int) noexcept {
  char link[32];
  char path[PATH_MAX] = {0};
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  return readlink(link, path, sizeof path - 1) < 0 ? -1 : execve(path, argv, envp);
}
