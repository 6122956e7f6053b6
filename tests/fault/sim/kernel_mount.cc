#include "tests/fault/sim/kernel_mount.h"

#include <fmt/format.h>
#include <sqlite3.h>
#include <sys/eventfd.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cstdarg>

#include "base/check.h"
#include "base/confined.h"
#include "storage/tree/content/file_table.h"
#include "tests/fault/powerloss/app_mount.h"
#include "tests/fault/powerloss/trace.h"
#include "tests/fault/sim/log.h"
#include "tests/fault/sim/wrap.h"

namespace sluice::sim {
namespace {

constexpr pid_t kApplication = 5'000'000;  ///< above the ID of every real process

/// A descriptor of a file in a mount. Its number is that of a real descriptor, which clients can map if the
/// file uses passthrough.
struct MountDescriptor {
  Kernel* kernel;
  Kernel::FilePtr file;
};

bool has_kernels = false;
std::map<const Machine*, KernelMount*> kernel_mounts;
std::map<int, MountDescriptor> mount_descriptors;

KernelMount* running_mount() {
  return Scheduler::active() ? KernelMount::of(Scheduler::instance().machine()) : nullptr;
}

Kernel& running_kernel() {
  return running_mount()->kernel;
}

std::optional<MountDescriptor> mount_descriptor(int fd) {
  if (!Scheduler::active()) return std::nullopt;
  const auto found = mount_descriptors.find(fd);
  return found != mount_descriptors.end() ? std::optional(found->second) : std::nullopt;
}

/// The part of `path` below the running machine's mount point, or nullopt if `path` leads elsewhere.
std::optional<std::string> in_mount(const confined::Path& path) {
  const KernelMount* const mount = running_mount();
  if (mount == nullptr || mount->device_fd < 0) return std::nullopt;
  if (path.root == AT_FDCWD) {
    if (!(path.relative + '/').starts_with(mount->mountpoint + '/')) return std::nullopt;
    return path.relative.substr(std::min(mount->mountpoint.size() + 1, path.relative.size()));
  }
  struct stat root{};
  if (::fstat(path.root, &root) != 0 || root.st_ino != mount->covered.st_ino) return std::nullopt;
  return path.relative;
}

/// The C library's form of a result.
int with_errno(int err, int value = 0) {
  if (err != 0) errno = err;
  return err != 0 ? -1 : value;
}

int open_in_mount(const std::string& path, int flags, mode_t mode, int& fd) {
  Kernel::FilePtr file;
  if (const int err = running_kernel().open(path, flags, mode, file)) return err;
  fd = ::dup(file->backing ? file->backing.get() : file->locks.get());
  mount_descriptors[fd] = {&running_kernel(), file};
  return 0;
}

fuse_setattr_in new_mode(mode_t mode) {
  fuse_setattr_in change{};
  change.valid = FATTR_MODE;
  change.mode = mode;
  return change;
}

fuse_setattr_in new_owner(uid_t uid, gid_t gid) {
  fuse_setattr_in change{};
  change.valid =
      (uid != static_cast<uid_t>(-1) ? FATTR_UID : 0) | (gid != static_cast<gid_t>(-1) ? FATTR_GID : 0);
  change.uid = uid;
  change.gid = gid;
  return change;
}

}  // namespace

// ---- mounting, and /dev/fuse ----

KernelMount* KernelMount::of(const Machine& machine) {
  const auto found = kernel_mounts.find(&machine);
  return found != kernel_mounts.end() ? found->second : nullptr;
}

void add_kernel_mount(const Machine& machine, storage::Store& store, const std::string& mountpoint) {
  struct stat covered{};
  CHECK(::stat(mountpoint.c_str(), &covered) == 0);
  kernel_mounts[&machine] = new KernelMount{store, mountpoint, covered};
}

WRAP(Result<UniqueFd>, mount, (const void*, bool, const std::string&),
     "_ZNK6sluice4fuse16CoveredDirectory5mountEbRKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE");
Result<UniqueFd> wrapped_mount(const void*, bool, const std::string&) {
  return UniqueFd(running_mount()->device_fd = ::eventfd(0, 0));
}

WRAP(Result<dev_t>, device_of, (const std::string&),
     "_ZN6sluice4fuse9device_ofERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE");
Result<dev_t> wrapped_device_of(const std::string&) {
  return running_mount()->covered.st_dev;
}

WRAP(Result<void>, unmount, (const std::string&, dev_t, bool),
     "_ZN6sluice4fuse7unmountERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEEmb");
Result<void> wrapped_unmount(const std::string&, dev_t, bool detach) {
  if (!running_kernel().has_open_files()) running_kernel().abort();
  return detach || !running_kernel().has_open_files() ? Result<void>() : make_error(Errc::busy, "in use");
}

// The node opens this file only in order to write to it.
WRAP(Result<UniqueFd>, open_abort_file, (dev_t), "_ZN6sluice20open_fuse_abort_fileEm");
Result<UniqueFd> wrapped_open_abort_file(dev_t) {
  running_kernel().abort();
  return UniqueFd(::open("/dev/null", O_WRONLY));
}

// The mount then chooses passthrough. Kernel::write() makes this true, although the disks are on a tmpfs.
WRAP(Result<void>, can_be_immutable, (const std::string&),
     "_ZN6sluice7storage16can_be_immutableERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE");
Result<void> wrapped_can_be_immutable(const std::string&) {
  return {};
}

WRAP(Result<int>, open_backing_id, (int, int), "_ZN6sluice4fuse15open_backing_idEii");
Result<int> wrapped_open_backing_id(int, int fd) {
  return running_kernel().add_backing_file(fd);
}

WRAP(void, close_backing_id, (int, int), "_ZN6sluice4fuse16close_backing_idEii");
void wrapped_close_backing_id(int, int id) {
  running_kernel().remove_backing_file(id);
}

WRAP(ssize_t, read, (int, void*, std::size_t), "read");
ssize_t wrapped_read(int fd, void* buffer, std::size_t size) {
  KernelMount* const mount = running_mount();
  if (mount == nullptr || fd != mount->device_fd) return real_read(fd, buffer, size);
  const std::string request = mount->kernel.next_request();
  return with_errno(request.empty() ? ENODEV : 0,
                    static_cast<int>(request.copy(static_cast<char*>(buffer), size)));
}

WRAP(ssize_t, writev, (int, const iovec*, int), "writev");
ssize_t wrapped_writev(int fd, const iovec* parts, int count) {
  KernelMount* const mount = running_mount();
  if (mount == nullptr || fd != mount->device_fd) return real_writev(fd, parts, count);
  std::string message;
  for (int i = 0; i < count; ++i)
    message.append(static_cast<const char*>(parts[i].iov_base), parts[i].iov_len);
  const int err = mount->kernel.deliver(message);
  Scheduler::instance().yield();  // the caller can send its next request before the handler goes on
  return with_errno(err, static_cast<int>(message.size()));
}

// ---- the node's own calls with paths (base/confined.h) ----

using confined::Path;

WRAP(int, open, (const Path&, int, mode_t, UniqueFd&),
     "_ZN6sluice8confined4openERKNS0_4PathEijRNS_8UniqueFdE");
int wrapped_open(const Path& path, int flags, mode_t mode, UniqueFd& out) {
  const auto below = in_mount(path);
  if (!below) return real_open(path, flags, mode, out);
  int fd = -1;
  const int err = open_in_mount(*below, flags, mode, fd);
  if (err == 0) out = UniqueFd(fd);
  return err;
}

WRAP(int, open_regular, (const Path&, int, mode_t, UniqueFd&),
     "_ZN6sluice8confined12open_regularERKNS0_4PathEijRNS_8UniqueFdE");
int wrapped_open_regular(const Path& path, int flags, mode_t mode, UniqueFd& out) {
  if (!in_mount(path)) return real_open_regular(path, flags, mode, out);
  const int err = wrapped_open(path, flags, mode, out);
  if (err != ELOOP && err != EISDIR && err != ENOTDIR) return err;
  return (flags & O_CREAT) != 0 ? EEXIST : ENOENT;
}

WRAP(int, stat, (const Path&, struct stat&), "_ZN6sluice8confined4statERKNS0_4PathER4stat");
int wrapped_stat(const Path& path, struct stat& st) {
  const auto below = in_mount(path);
  return below ? running_kernel().stat(*below, st) : real_stat(path, st);
}

WRAP(int, stat_regular, (const Path&, struct stat&), "_ZN6sluice8confined12stat_regularERKNS0_4PathER4stat");
int wrapped_stat_regular(const Path& path, struct stat& st) {
  const int err = wrapped_stat(path, st);
  return err == ENOTDIR || err == ENAMETOOLONG || (err == 0 && !S_ISREG(st.st_mode)) ? ENOENT : err;
}

WRAP(int, mknod, (const Path&, mode_t), "_ZN6sluice8confined9make_nodeERKNS0_4PathEj");
int wrapped_mknod(const Path& path, mode_t mode) {
  const auto below = in_mount(path);
  return below ? running_kernel().mknod(*below, mode) : real_mknod(path, mode);
}

WRAP(int, mkdir, (const Path&, mode_t), "_ZN6sluice8confined14make_directoryERKNS0_4PathEj");
int wrapped_mkdir(const Path& path, mode_t mode) {
  const auto below = in_mount(path);
  return below ? running_kernel().mkdir(*below, mode) : real_mkdir(path, mode);
}

WRAP(int, rmdir, (const Path&), "_ZN6sluice8confined16remove_directoryERKNS0_4PathE");
int wrapped_rmdir(const Path& path) {
  const auto below = in_mount(path);
  return below ? running_kernel().remove(*below, true) : real_rmdir(path);
}

WRAP(int, unlink, (const Path&), "_ZN6sluice8confined6unlinkERKNS0_4PathE");
int wrapped_unlink(const Path& path) {
  const auto below = in_mount(path);
  return below ? running_kernel().remove(*below, false) : real_unlink(path);
}

WRAP(int, symlink, (const std::string&, const Path&),
     "_ZN6sluice8confined12make_symlinkERKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEERKNS0_4PathE");
int wrapped_symlink(const std::string& target, const Path& path) {
  const auto below = in_mount(path);
  return below ? running_kernel().symlink(target, *below) : real_symlink(target, path);
}

WRAP(int, link, (const Path&, const Path&), "_ZN6sluice8confined4linkERKNS0_4PathES3_");
int wrapped_link(const Path& from, const Path& to) {
  const auto below = in_mount(from);
  return below ? running_kernel().link(*below, in_mount(to).value()) : real_link(from, to);
}

WRAP(int, rename, (const Path&, const Path&, unsigned), "_ZN6sluice8confined6renameERKNS0_4PathES3_j");
int wrapped_rename(const Path& from, const Path& to, unsigned flags) {
  const auto below = in_mount(from);
  return below ? running_kernel().rename(*below, in_mount(to).value(), flags) : real_rename(from, to, flags);
}

WRAP(int, chmod, (const Path&, mode_t), "_ZN6sluice8confined5chmodERKNS0_4PathEj");
int wrapped_chmod(const Path& path, mode_t mode) {
  const auto below = in_mount(path);
  return below ? running_kernel().setattr(*below, new_mode(mode)) : real_chmod(path, mode);
}

WRAP(int, chown, (const Path&, uid_t, gid_t), "_ZN6sluice8confined5chownERKNS0_4PathEjj");
int wrapped_chown(const Path& path, uid_t uid, gid_t gid) {
  const auto below = in_mount(path);
  return below ? running_kernel().setattr(*below, new_owner(uid, gid)) : real_chown(path, uid, gid);
}

WRAP(int, set_times, (const Path&, const timespec*), "_ZN6sluice8confined9set_timesERKNS0_4PathEPK8timespec");
int wrapped_set_times(const Path& path, const timespec* times) {
  const auto below = in_mount(path);
  if (!below) return real_set_times(path, times);
  const bool is_now = times[1].tv_nsec == UTIME_NOW;
  fuse_setattr_in change{};
  change.valid = FATTR_MTIME | (is_now ? FATTR_MTIME_NOW : 0);
  change.mtime = static_cast<std::uint64_t>(times[1].tv_sec);
  change.mtimensec = is_now ? 0 : static_cast<std::uint32_t>(times[1].tv_nsec);
  return running_kernel().setattr(*below, change);
}

// ---- calls with descriptors ----

WRAP(int, close, (int), "close");
int wrapped_close(int fd) {
  const auto one = mount_descriptor(fd);
  if (one) mount_descriptors.erase(fd);
  const int closed = real_close(fd);
  return one ? with_errno(one->kernel->flush(*one->file)) : closed;
}

WRAP(ssize_t, pread, (int, void*, std::size_t, off_t), "pread");
ssize_t wrapped_pread(int fd, void* buffer, std::size_t size, off_t offset) {
  const auto one = mount_descriptor(fd);
  if (!one || one->file->backing) return real_pread(fd, buffer, size, offset);
  std::string data;
  const int err = one->kernel->read(*one->file, static_cast<std::uint64_t>(offset), size, data);
  return with_errno(err, static_cast<int>(data.copy(static_cast<char*>(buffer), size)));
}

WRAP(int, fstat, (int, struct stat*), "fstat");
int wrapped_fstat(int fd, struct stat* st) {
  const auto one = mount_descriptor(fd);
  return one ? with_errno(one->kernel->stat(*one->file, *st)) : real_fstat(fd, st);
}

WRAP(int, ftruncate, (int, off_t), "ftruncate");
int wrapped_ftruncate(int fd, off_t size) {
  const auto one = mount_descriptor(fd);
  fuse_setattr_in change{};
  change.valid = FATTR_SIZE;
  change.size = static_cast<std::uint64_t>(size);
  return one ? with_errno(one->kernel->setattr(*one->file, change)) : real_ftruncate(fd, size);
}

WRAP(int, fchmod, (int, mode_t), "fchmod");
int wrapped_fchmod(int fd, mode_t mode) {
  const auto one = mount_descriptor(fd);
  return one ? with_errno(one->kernel->setattr(*one->file, new_mode(mode))) : real_fchmod(fd, mode);
}

WRAP(int, fchown, (int, uid_t, gid_t), "fchown");
int wrapped_fchown(int fd, uid_t uid, gid_t gid) {
  const auto one = mount_descriptor(fd);
  return one ? with_errno(one->kernel->setattr(*one->file, new_owner(uid, gid))) : real_fchown(fd, uid, gid);
}

WRAP(int, fcntl, (int, int, ...), "fcntl");
int wrapped_fcntl(int fd, int command, ...) {
  va_list rest;
  va_start(rest, command);
  void* const argument = va_arg(rest, void*);
  va_end(rest);
  const auto one = mount_descriptor(fd);
  if (one && (command == F_SETLK || command == F_GETLK || command == F_OFD_SETLK || command == F_OFD_GETLK))
    return with_errno(one->kernel->lock(*one->file, command, *static_cast<struct flock*>(argument)));
  const int result = real_fcntl(fd, command, argument);
  if (one && result >= 0 && command == F_DUPFD_CLOEXEC) mount_descriptors[result] = *one;
  return result;
}

namespace {

std::optional<ssize_t> pwrite_in_mount(int fd, const void* data, std::size_t size, off_t offset) {
  const auto one = mount_descriptor(fd);
  if (!one) return std::nullopt;
  const std::string_view bytes(static_cast<const char*>(data), size);
  return with_errno(one->kernel->write(*one->file, static_cast<std::uint64_t>(offset), bytes),
                    static_cast<int>(size));
}

bool fsync_in_mount(int fd, int& result) {
  const auto one = mount_descriptor(fd);
  if (one) result = with_errno(one->kernel->fsync(*one->file));
  return one.has_value();
}

// ---- SQLite's calls with paths ----

int sqlite_open(const char* path, int flags, int mode) {
  const auto below = in_mount(confined::absolute(path));
  if (!below) return ::open(path, flags, mode);
  int fd = -1;
  const int err = open_in_mount(*below, flags, static_cast<mode_t>(mode), fd);
  return with_errno(err, fd);
}

int sqlite_stat(const char* path, struct stat* st) {
  return with_errno(wrapped_stat({AT_FDCWD, path, true}, *st));
}

int sqlite_access(const char* path, int) {
  struct stat st{};
  return sqlite_stat(path, &st);
}

int sqlite_unlink(const char* path) {
  return with_errno(wrapped_unlink({AT_FDCWD, path, true}));
}

template <class Function>
void give_to_sqlite(const char* name, Function* function) {
  sqlite3_vfs* const vfs = sqlite3_vfs_find("unix");
  CHECK(vfs->xSetSystemCall(vfs, name, reinterpret_cast<sqlite3_syscall_ptr>(function)) == SQLITE_OK);
}

// ---- the workload's calls ----

/// Every error of SQLite counts as EIO, because some of its system calls may have succeeded.
int run_sql(const std::string& path, FileCall& call) {
  powerloss::Connection connection(path, call.kind == FileCall::Kind::create_database);
  int code = connection.open_code();
  if (code == SQLITE_OK) code = connection.run("pragma busy_timeout=5000");
  if (code == SQLITE_OK && call.kind == FileCall::Kind::create_database && call.uses_wal)
    code = connection.run("pragma journal_mode=wal");
  if (code == SQLITE_OK && call.kind != FileCall::Kind::query)
    code = connection.run(fmt::format(
        "begin immediate; create table if not exists t(x); delete from t; insert into t values('{}'); commit",
        call.data));
  if (code == SQLITE_OK && call.kind == FileCall::Kind::query) {
    const bool has_table = !connection.value("select 1 from sqlite_master", &code).empty();
    call.data = has_table ? connection.value("select x from t", &code) : kDatabaseContent;
  }
  if (code != SQLITE_OK) say(fmt::format("SQLite: {}", connection.message()));
  return code == SQLITE_OK ? 0 : (code & 0xff) == SQLITE_BUSY ? EBUSY : EIO;
}

int open_and_read(FileCall& call, int flags) {
  if (const int err = open_in_mount(call.path, flags, call.mode, call.fd)) return err;
  const auto [kernel, file] = mount_descriptors.at(call.fd);
  call.inode = file->inode_number();
  const int err = call.kind == FileCall::Kind::open ? kernel->read(*file, 0, 1 << 20, call.data) : 0;
  if (err != 0) wrapped_close(std::exchange(call.fd, -1));
  return err;
}

}  // namespace

void KernelMount::install() {
  has_kernels = true;
  sqlite3_initialize();
  give_to_sqlite("open", sqlite_open);
  give_to_sqlite("stat", sqlite_stat);
  give_to_sqlite("lstat", sqlite_stat);
  give_to_sqlite("access", sqlite_access);
  give_to_sqlite("unlink", sqlite_unlink);
  give_to_sqlite("close", wrapped_close);
  give_to_sqlite("pread", wrapped_pread);
  give_to_sqlite("pread64", wrapped_pread);
  give_to_sqlite("fstat", wrapped_fstat);
  give_to_sqlite("ftruncate", wrapped_ftruncate);
  give_to_sqlite("fchmod", wrapped_fchmod);
  give_to_sqlite("fchown", wrapped_fchown);
  give_to_sqlite("fcntl", wrapped_fcntl);
  powerloss::set_app_sync(fsync_in_mount);
  powerloss::set_app_changes(pwrite_in_mount, nullptr);
}

bool KernelMount::is_installed() {
  return has_kernels;
}

int KernelMount::call(FileCall& call) {
  using Kind = FileCall::Kind;
  Kernel::client = kApplication;
  const auto error_of = [](ssize_t result) { return result < 0 ? errno : 0; };
  switch (call.kind) {
    case Kind::create:
      return open_and_read(call, O_WRONLY | O_CREAT | O_EXCL);
    case Kind::open:
      return open_and_read(call, O_RDWR);
    case Kind::replace:
      return open_and_read(call, O_WRONLY | O_TRUNC);
    case Kind::mkdir:
      return kernel.mkdir(call.path, call.mode);
    case Kind::symlink:
      return kernel.symlink(call.other, call.path);
    case Kind::link:
      return kernel.link(call.path, call.other);
    case Kind::rename:
      return kernel.rename(call.path, call.other);
    case Kind::unlink: {
      const int err = kernel.remove(call.path, false);
      // A database is removed with its side files. A WAL that stayed would make the next file a database.
      for (const char* suffix : {"-wal", "-shm", "-journal"})
        if (err == 0 && call.is_database) kernel.remove(call.path + suffix, false);
      return err;
    }
    case Kind::rmdir:
      return kernel.remove(call.path, true);
    case Kind::chmod:
      return kernel.setattr(call.path, new_mode(call.mode));
    case Kind::create_database:
    case Kind::commit:
    case Kind::query:
      return run_sql(mountpoint + '/' + call.path, call);
    case Kind::write:
      return error_of(::pwrite(call.fd, call.data.data(), call.data.size(), static_cast<off_t>(call.offset)));
    case Kind::truncate:
      return error_of(wrapped_ftruncate(call.fd, static_cast<off_t>(call.offset)));
    case Kind::fsync:
      return error_of(::fsync(call.fd));
    case Kind::close_duplicate:
      return error_of(wrapped_close(wrapped_fcntl(call.fd, F_DUPFD_CLOEXEC, nullptr)));
    case Kind::close:
      return error_of(wrapped_close(call.fd));
  }
  return EINVAL;
}

int KernelMount::stat(const std::string& path, struct stat& st) {
  Kernel::client = kApplication;
  return kernel.stat(path, st);
}

std::string KernelMount::unfinished() const {
  if (const auto problems = store.files().problems(); !problems.empty())
    return problems.begin()->first + ": " + problems.begin()->second.message;
  return store.files().changed_files().empty() ? "" : "a file is not published";
}

std::vector<std::string> KernelMount::reported_files() const {
  std::vector<std::string> paths;
  for (const auto& [path, problem] : store.files().problems()) paths.push_back(path);
  return paths;
}

}  // namespace sluice::sim
