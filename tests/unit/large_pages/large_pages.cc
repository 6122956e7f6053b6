// With LD_PRELOAD, shows Sluice and SQLite the memory pages of 64 KiB that some arm64 kernels have.
#include <dlfcn.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>

constexpr int kPageSize = 65536;

extern "C" {

int getpagesize() noexcept {
  return kPageSize;
}

long sysconf(int name) noexcept {
  if (name == _SC_PAGESIZE) return kPageSize;
  return reinterpret_cast<long (*)(int)>(::dlsym(RTLD_NEXT, "sysconf"))(name);
}

void* mmap(void* address, size_t length, int protection, int flags, int fd, off_t offset) noexcept {
  if (offset % kPageSize != 0) {
    errno = EINVAL;
    return MAP_FAILED;
  }
  return reinterpret_cast<void*>(::syscall(SYS_mmap, address, length, protection, flags, fd, offset));
}

}  // extern "C"
