// Wrappers that record file system calls (trace.h). They take precedence over the C library's functions.
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdarg>
#include <cstdio>
#include <cstdlib>
#include <string>

#include "tests/fault/powerloss/trace.h"

namespace sluice::powerloss {
namespace {

AppSync app_sync;
AppWrite app_write;
AppUnlink app_unlink_at;
std::function<void()> sync_hook;
std::string forgotten;

bool is_forgotten(int fd) {
  if (forgotten.empty()) return false;
  char path[4096];
  const ssize_t n = ::readlink(("/proc/self/fd/" + std::to_string(fd)).c_str(), path, sizeof path);
  return n > 0 && std::string_view(path, static_cast<std::size_t>(n)).ends_with(forgotten);
}

Recorder& recorder() {
  return Recorder::instance();
}

bool is_there(const char* path) {
  struct stat st{};
  return ::lstat(path, &st) == 0;
}

std::string full_path(int directory, const char* name) {
  if (directory == AT_FDCWD || name[0] == '/') return name;
  char path[4096];
  const ssize_t n = ::readlink(("/proc/self/fd/" + std::to_string(directory)).c_str(), path, sizeof path);
  if (n <= 0) std::abort();
  return std::string(path, static_cast<std::size_t>(n)) + "/" + name;
}

int recorded_open(const char* path, int flags, mode_t mode) {
  if (!recorder().watches(path)) return real_open(path, flags, mode);
  const std::lock_guard lock(recorder().lock());
  const bool existed = is_there(path);
  const int fd = real_open(path, flags, mode);
  if (fd >= 0) {
    const int saved = errno;
    recorder().opened(path, fd, !existed && (flags & O_CREAT) != 0, existed && (flags & O_TRUNC) != 0);
    errno = saved;
  }
  return fd;
}

ssize_t recorded_pwrite(int fd, const void* data, std::size_t n, off_t offset) {
  const auto handled = app_write ? app_write(fd, data, n, offset) : std::nullopt;
  return handled ? *handled : real_pwrite(fd, data, n, offset);
}

int recorded_ftruncate(int fd, off_t size) {
  const std::lock_guard lock(recorder().lock());
  const int rc = static_cast<int>(::syscall(SYS_ftruncate, fd, size));
  if (rc == 0) recorder().truncated(fd, static_cast<std::uint64_t>(size));
  return rc;
}

int recorded_sync(int fd) {
  if (sync_hook) sync_hook();
  int result = 0;
  if (app_sync && app_sync(fd, result)) return result;
  return real_sync(fd, false);
}

int recorded_remove(const char* path, bool directory) {
  const long call = directory ? SYS_rmdir : SYS_unlink;
  if (!recorder().watches(path)) return static_cast<int>(::syscall(call, path));
  const std::lock_guard lock(recorder().lock());
  const int file = recorder().file_at(path);
  const int rc = static_cast<int>(::syscall(call, path));
  if (rc == 0) recorder().removed(path, file, directory);
  return rc;
}

/// Makes a system call on `path`, and passes that to `record` if it succeeds.
int recorded(const std::string& path, void (Recorder::*record)(const char*),
             const std::function<long()>& call) {
  if (!recorder().watches(path.c_str())) return static_cast<int>(call());
  const std::lock_guard lock(recorder().lock());
  const int rc = static_cast<int>(call());
  if (rc == 0) (recorder().*record)(path.c_str());
  return rc;
}

/// The name under which `fd` was opened may be gone, while its file has another one.
int recorded_attributes(int fd, const std::function<long()>& call) {
  std::string path = full_path(fd, "");
  path.pop_back();
  if (!recorder().watches(path.c_str())) return static_cast<int>(call());
  const std::lock_guard lock(recorder().lock());
  const int rc = static_cast<int>(call());
  if (rc == 0) recorder().changed_attributes_of(fd);
  return rc;
}

void* recorded_mmap(void* address, std::size_t length, int protection, int flags, int fd, off_t offset) {
  if (fd >= 0 && (flags & MAP_SHARED) != 0 && (protection & PROT_WRITE) != 0) {
    const std::lock_guard lock(recorder().lock());
    recorder().mapped(fd);
  }
  return reinterpret_cast<void*>(::syscall(SYS_mmap, address, length, protection, flags, fd, offset));
}

}  // namespace

void set_app_sync(AppSync hook) {
  app_sync = std::move(hook);
}
void set_app_changes(AppWrite write, AppUnlink unlink) {
  app_write = std::move(write);
  app_unlink_at = std::move(unlink);
}
void before_sync(std::function<void()> hook) {
  sync_hook = std::move(hook);
}

int real_open(const char* path, int flags, mode_t mode) {
  return static_cast<int>(::syscall(SYS_openat, AT_FDCWD, path, flags, mode));
}

ssize_t real_pwrite(int fd, const void* data, std::size_t n, off_t offset) {
  const std::lock_guard lock(recorder().lock());
  const ssize_t written = ::syscall(SYS_pwrite64, fd, data, n, offset);
  if (written > 0)
    recorder().written(fd, static_cast<std::uint64_t>(offset), data, static_cast<std::size_t>(written));
  return written;
}

void forget_syncs(const std::string& suffix) {
  forgotten = suffix;
}

int real_sync(int fd, bool by_application) {
  const std::lock_guard lock(recorder().lock());
  if (!by_application && is_forgotten(fd)) return 0;
  // No real sync is needed because the model decides which data is durable.
  recorder().before_sync(fd);
  recorder().synced(fd);
  return 0;
}

}  // namespace sluice::powerloss

namespace pl = sluice::powerloss;

extern "C" {

int open(const char* path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  const mode_t mode = (flags & O_CREAT) != 0 ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  return pl::recorded_open(path, flags, mode);
}
int open64(const char* path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  const mode_t mode = (flags & O_CREAT) != 0 ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  return pl::recorded_open(path, flags, mode);
}
ssize_t pwrite(int fd, const void* data, size_t n, off_t offset) {
  return pl::recorded_pwrite(fd, data, n, offset);
}
ssize_t pwrite64(int fd, const void* data, size_t n, off64_t offset) {
  return pl::recorded_pwrite(fd, data, n, offset);
}
int ftruncate(int fd, off_t size) noexcept {
  return pl::recorded_ftruncate(fd, size);
}
int ftruncate64(int fd, off64_t size) noexcept {
  return pl::recorded_ftruncate(fd, size);
}
int fsync(int fd) {
  return pl::recorded_sync(fd);
}
int fdatasync(int fd) {
  return pl::recorded_sync(fd);
}
int unlink(const char* path) noexcept {
  return pl::recorded_remove(path, false);
}
int rmdir(const char* path) noexcept {
  return pl::recorded_remove(path, true);
}

int rename(const char* from, const char* to) noexcept {
  if (!pl::recorder().watches(from)) return static_cast<int>(::syscall(SYS_rename, from, to));
  const std::lock_guard lock(pl::recorder().lock());
  const int file = pl::recorder().file_at(from);
  const bool is_same_file = file == pl::recorder().file_at(to);  // both names then stay
  const int rc = static_cast<int>(::syscall(SYS_rename, from, to));
  if (rc == 0 && !is_same_file) pl::recorder().renamed(from, to, file);
  return rc;
}

int mkdir(const char* path, mode_t mode) noexcept {
  if (!pl::recorder().watches(path)) return static_cast<int>(::syscall(SYS_mkdir, path, mode));
  const std::lock_guard lock(pl::recorder().lock());
  const int rc = static_cast<int>(::syscall(SYS_mkdir, path, mode));
  if (rc == 0) pl::recorder().made_directory(path);
  return rc;
}

// The calls of base/confined.cc.
int openat(int directory, const char* name, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  const mode_t mode = (flags & O_CREAT) != 0 ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  if ((flags & (O_CREAT | O_TRUNC)) == 0)
    return static_cast<int>(::syscall(SYS_openat, directory, name, flags, mode));
  return pl::recorded_open(pl::full_path(directory, name).c_str(), flags, mode);
}
int unlinkat(int directory, const char* name, int flags) noexcept {
  if (const auto handled = pl::app_unlink_at ? pl::app_unlink_at(directory, name) : std::nullopt)
    return *handled;
  return pl::recorded_remove(pl::full_path(directory, name).c_str(), (flags & AT_REMOVEDIR) != 0);
}
int renameat2(int directory, const char* name, int new_directory, const char* new_name,
              unsigned flags) noexcept {
  if ((flags & ~static_cast<unsigned>(RENAME_NOREPLACE)) != 0) std::abort();  // not in the model
  if (struct stat st{}; flags != 0 && ::fstatat(new_directory, new_name, &st, AT_SYMLINK_NOFOLLOW) == 0) {
    errno = EEXIST;
    return -1;
  }
  return rename(pl::full_path(directory, name).c_str(), pl::full_path(new_directory, new_name).c_str());
}
int mkdirat(int directory, const char* name, mode_t mode) noexcept {
  return mkdir(pl::full_path(directory, name).c_str(), mode);
}
int linkat(int directory, const char* name, int new_directory, const char* new_name, int flags) noexcept {
  return pl::recorded(pl::full_path(new_directory, new_name), &pl::Recorder::linked,
                      [&] { return ::syscall(SYS_linkat, directory, name, new_directory, new_name, flags); });
}
int symlinkat(const char* target, int directory, const char* name) noexcept {
  return pl::recorded(pl::full_path(directory, name), &pl::Recorder::made_symlink,
                      [&] { return ::syscall(SYS_symlinkat, target, directory, name); });
}
int fchmodat(int directory, const char* name, mode_t mode, int flags) noexcept {
  if (struct stat st{}; flags != 0 && ::fstatat(directory, name, &st, flags) == 0 && S_ISLNK(st.st_mode)) {
    errno = EOPNOTSUPP;
    return -1;
  }
  return pl::recorded(pl::full_path(directory, name), &pl::Recorder::changed_attributes,
                      [&] { return ::syscall(SYS_fchmodat, directory, name, mode); });
}
int fchmod(int fd, mode_t mode) noexcept {
  return pl::recorded_attributes(fd, [&] { return ::syscall(SYS_fchmod, fd, mode); });
}
int utimensat(int directory, const char* name, const timespec times[2], int flags) noexcept {
  return pl::recorded(pl::full_path(directory, name), &pl::Recorder::changed_attributes,
                      [&] { return ::syscall(SYS_utimensat, directory, name, times, flags); });
}

int fsetxattr(int fd, const char* name, const void* value, size_t size, int flags) noexcept {
  return pl::recorded_attributes(fd, [&] { return ::syscall(SYS_fsetxattr, fd, name, value, size, flags); });
}

int syncfs(int) noexcept {
  if (pl::sync_hook) pl::sync_hook();
  const std::lock_guard lock(pl::recorder().lock());
  pl::recorder().synced_everything();
  return 0;
}

void* mmap(void* address, size_t length, int protection, int flags, int fd, off_t offset) noexcept {
  return pl::recorded_mmap(address, length, protection, flags, fd, offset);
}
void* mmap64(void* address, size_t length, int protection, int flags, int fd, off64_t offset) noexcept {
  return pl::recorded_mmap(address, length, protection, flags, fd, offset);
}

}  // extern "C"
