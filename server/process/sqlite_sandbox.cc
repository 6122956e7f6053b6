#include "server/process/sqlite_sandbox.h"

#include <grp.h>
#include <linux/capability.h>
#include <linux/landlock.h>
#include <linux/magic.h>
#include <sqlite3.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <optional>

#include "base/check.h"
#include "base/function_ref.h"
#include "base/os.h"

namespace sluice::server::sandbox {
namespace {

constexpr std::string_view kSource = "/sluice-source";
constexpr std::array kSuffixes{"", "-journal", "-wal", "-shm"};
constexpr uid_t kNobody = 65534;

// Global, because SQLite's system call table passes no context.
confined::Path target{-1, ""};

std::optional<confined::Path> target_file(std::string_view path) {
  if (path == "/") return confined::Path{target.root, ""};
  for (const char* suffix : kSuffixes)
    if (path == std::string(kTarget) + suffix) return confined::Path{target.root, target.relative + suffix};
  return std::nullopt;
}

int as_system_call(int err) {
  errno = err;
  return err == 0 ? 0 : -1;
}

// A hot journal can name any file as its super-journal, which SQLite reads and deletes after the rollback.
// Here that file reads as empty and stays. SQLite learns only whether it exists, which decides the rollback.
int open_hook(const char* path, int flags, int mode) {
  if (path == kSource) return ::fcntl(STDIN_FILENO, F_DUPFD_CLOEXEC, 3);
  const auto file = target_file(path);
  if (!file)
    return (flags & O_ACCMODE) == O_RDONLY ? ::open("/dev/null", O_RDONLY | O_CLOEXEC)
                                           : as_system_call(EACCES);
  if (file->relative.empty()) flags |= O_DIRECTORY;
  UniqueFd fd;
  if (const int err = confined::open_regular(*file, flags, static_cast<mode_t>(mode), fd))
    return as_system_call(err);
  return fd.release();
}

int stat_hook(const char* path, struct stat* st) {
  if (path == kSource) return ::fstat(STDIN_FILENO, st);
  const auto file = target_file(path);
  return as_system_call(confined::stat_regular(file ? *file : confined::Path{AT_FDCWD, path, true}, *st));
}

int unlink_hook(const char* path) {
  const auto file = target_file(path);
  // The target itself could be named as a super-journal.
  return file && file->relative != target.relative ? as_system_call(confined::unlink(*file)) : 0;
}

void install_hooks() {
  char seed = 0;
  sqlite3_randomness(1, &seed);  // while SQLite can still open /dev/urandom
  sqlite3_vfs* const vfs = sqlite3_vfs_find(nullptr);
  const auto replace = [vfs](const char* call, auto* hook) {
    CHECK(vfs->xSetSystemCall(vfs, call, reinterpret_cast<sqlite3_syscall_ptr>(hook)) == SQLITE_OK);
  };
  replace("open", &open_hook);
  replace("stat", &stat_hook);
  replace("unlink", &unlink_hook);
}

enum class Access { granted, needs_override, root_only };

/// Changes the user for good if this process may do so. `check` runs as that user.
void become(uid_t uid, gid_t gid, FunctionRef<Access()> check) {
  const gid_t own_gid = ::getegid();
  if (::geteuid() != 0 || ::setgroups(0, nullptr) != 0 || ::setresgid(gid, gid, gid) != 0) return;
  const Access found = ::setresuid(uid, uid, 0) == 0 ? check() : Access::root_only;
  if (found == Access::root_only) {
    CHECK(::setresuid(0, 0, 0) == 0 && ::setresgid(own_gid, own_gid, own_gid) == 0);
    return;
  }
  const bool overrides = found == Access::needs_override && ::prctl(PR_SET_KEEPCAPS, 1L, 0L, 0L, 0L) == 0;
  CHECK(::setresuid(uid, uid, uid) == 0);
  if (!overrides) return;
  __user_cap_header_struct header{_LINUX_CAPABILITY_VERSION_3, 0};
  std::array<__user_cap_data_struct, 2> sets{};
  CHECK(::syscall(SYS_capget, &header, sets.data()) == 0);
  const std::uint32_t kept = sets[0].permitted & (1u << CAP_DAC_OVERRIDE);
  sets = {};
  sets[0].effective = sets[0].permitted = kept;
  CHECK(::syscall(SYS_capset, &header, sets.data()) == 0);
}

/// Makes the kernel refuse to open, create or remove files outside `directory`, if it supports Landlock.
void restrict_to(int directory) {
  landlock_ruleset_attr handled{};
  handled.handled_access_fs = (LANDLOCK_ACCESS_FS_MAKE_SYM << 1) - 1;  // all rights of the first version
  if (::prctl(PR_SET_NO_NEW_PRIVS, 1L, 0L, 0L, 0L) != 0) return;
  const UniqueFd rules(static_cast<int>(::syscall(SYS_landlock_create_ruleset, &handled, sizeof handled, 0)));
  if (!rules) return;
  const auto allow = [&rules](int fd, std::uint64_t rights) {
    const landlock_path_beneath_attr rule{rights, fd};
    return ::syscall(SYS_landlock_add_rule, rules.get(), LANDLOCK_RULE_PATH_BENEATH, &rule, 0) == 0;
  };
  const UniqueFd null_device(::open("/dev/null", O_PATH | O_CLOEXEC));
  if (allow(null_device.get(), LANDLOCK_ACCESS_FS_READ_FILE) &&
      allow(directory, LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_WRITE_FILE |
                           LANDLOCK_ACCESS_FS_READ_DIR | LANDLOCK_ACCESS_FS_MAKE_REG |
                           LANDLOCK_ACCESS_FS_REMOVE_FILE))
    (void)::syscall(SYS_landlock_restrict_self, rules.get(), 0);
}

/// Moves `directory` along the directories of `rest` that exist, or that it may `create`.
Result<void> descend(UniqueFd& directory, std::string& rest, bool create) {
  for (std::size_t slash = rest.find('/'); slash != std::string::npos; slash = rest.find('/')) {
    const confined::Path next{directory.get(), rest.substr(0, slash)};
    int err = create ? confined::make_directory(next, 0755) : 0;
    if (err == 0 || err == EEXIST) err = confined::open(next, O_PATH | O_DIRECTORY, 0, directory);
    if (err == ENOENT && !create) break;
    if (err != 0) return errno_error("enter '" + next.relative + "', which must not be a symbolic link", err);
    rest.erase(0, slash + 1);
  }
  return {};
}

/// Creates `path` with the content of standard input, and with the owner and mode in `attributes`.
Result<void> write_source_to(const confined::Path& path, const struct stat& attributes) {
  UniqueFd file;
  if (const int err = confined::open(path, O_WRONLY | O_CREAT | O_EXCL, 0600, file))
    return errno_error("create " + path.relative, err);
  if (::fchown(file.get(), attributes.st_uid, attributes.st_gid) != 0 ||
      ::fchmod(file.get(), attributes.st_mode & 0777) != 0)
    return errno_error("set the owner and mode of " + path.relative, errno);
  Bytes piece(std::size_t{1} << 20);
  for (std::uint64_t offset = 0;;) {
    std::size_t length = 0;
    if (const int err = read_all(STDIN_FILENO, offset, piece, length))
      return errno_error("read the imported file", err);
    if (length == 0) return sync_data(file.get(), path.relative);
    TRY(write_full(file.get(), offset, ByteView(piece).first(length), path.relative));
    offset += length;
  }
}

}  // namespace

void enter_for_reading() {
  install_hooks();
  become(kNobody, kNobody, [] { return Access::granted; });
}

Result<void> enter_for_writing(const std::string& mountpoint, const std::string& name) {
  install_hooks();
  UniqueFd directory;
  if (const int err = confined::open({AT_FDCWD, mountpoint, true}, O_PATH | O_DIRECTORY, 0, directory))
    return errno_error("open " + mountpoint, err);
  // This process can outlive its node, and must not write into the directory that the mount has covered.
  if (struct statfs mount{}; ::fstatfs(directory.get(), &mount) != 0 || mount.f_type != FUSE_SUPER_MAGIC)
    return make_error(Errc::unavailable,
                      mountpoint + " is no longer mounted; start the node and repeat the import");
  std::string rest = name;
  TRY(descend(directory, rest, false));
  struct stat owner{};
  if (confined::stat_regular({directory.get(), rest}, owner) != 0 && ::fstat(directory.get(), &owner) != 0)
    return errno_error("stat the directory of " + name, errno);
  become(owner.st_uid, owner.st_gid, [&] {
    struct stat st{};
    if (::fstat(directory.get(), &st) != 0) return Access::root_only;  // mounted without allow_other
    for (const char* suffix : kSuffixes)
      if (::faccessat(directory.get(), (rest + suffix).c_str(), R_OK | W_OK, 0) != 0 && errno == EACCES)
        return Access::needs_override;
    return ::faccessat(directory.get(), ".", W_OK | X_OK, 0) == 0 ? Access::granted : Access::needs_override;
  });
  TRY(descend(directory, rest, true));
  restrict_to(directory.get());
  target = {directory.release(), rest};
  return {};
}

Result<void> replace_target() {
  struct stat st{};
  if (const int err = confined::stat_regular(target, st)) return errno_error("stat " + target.relative, err);
  const confined::Path copy{target.root, fmt::format("{}.sluice-import-{:x}", target.relative, random_u64())};
  const auto write_and_rename = [&]() -> Result<void> {
    TRY(write_source_to(copy, st));
    for (const char* suffix : {"-journal", "-wal", "-shm"}) {
      const int err = confined::unlink({target.root, target.relative + suffix});
      if (err != 0 && err != ENOENT) return errno_error("remove " + target.relative + suffix, err);
    }
    const int err = confined::rename(copy, target);
    return err != 0 ? errno_error("replace " + target.relative, err) : Result<void>();
  };
  Result<void> replaced = write_and_rename();
  if (replaced.has_error()) (void)confined::unlink(copy);
  return replaced;
}

}  // namespace sluice::server::sandbox
