#include "tests/fault/powerloss/app_mount.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdarg>
#include <cstdlib>
#include <map>
#include <set>

#include "base/os.h"
#include "storage/backing_guard.h"
#include "storage/replica/pending_file.h"
#include "storage/sqlite/change_counter.h"
#include "tests/fault/powerloss/trace.h"

namespace sluice::powerloss {

struct Served {
  std::string prefix;
  std::string directory;
  fuse::Observer* observer = nullptr;
  LockServer* locks = nullptr;
  std::function<int(const fuse::Op&)> before_open;
  std::map<std::string, dev_t> killed_clients;  ///< by database
};

namespace {

using fuse::FileKind;
using FuseOp = fuse::Op;
using fuse::OpKind;

std::map<std::string, Served> mounts;  ///< by prefix
std::map<int, AppFile> files;
std::set<int> backing_files;  ///< descriptors opened without going through the mount
std::function<void()> hook;
bool inside = false;

const Served* mount_of(const char* path) {
  const std::string_view text(path);
  for (const auto& [prefix, mount] : mounts)
    if (text.starts_with(prefix) && (text.size() == prefix.size() || text[prefix.size()] == '/'))
      return &mount;
  return nullptr;
}
bool is_below_a_mount(const std::string& real) {
  return std::any_of(mounts.begin(), mounts.end(),
                     [&](const auto& mount) { return real.starts_with(mount.second.directory + "/"); });
}
std::string backing(const char* path) {
  const Served* const mount = mount_of(path);
  return mount != nullptr ? mount->directory + (path + mount->prefix.size()) : path;
}

AppFile describe(const char* path) {
  AppFile file;
  file.mount = mount_of(path);
  const char* const below = path + file.mount->prefix.size();
  file.path = below + (*below == '/' ? 1 : 0);
  file.kind = FileKind::database;
  file.database = file.path;
  for (const auto& [suffix, kind] :
       {std::pair{"-journal", FileKind::journal}, {"-wal", FileKind::wal}, {"-shm", FileKind::shm}}) {
    if (!file.path.ends_with(suffix)) continue;
    file.kind = kind;
    file.database = file.path.substr(0, file.path.size() - std::string(suffix).size());
  }
  if (file.path.size() > 12 && file.path.substr(file.path.size() - 12, 3) == "-mj") {
    file.kind = FileKind::super_journal;
    file.database.clear();
  }
  return file;
}

FuseOp operation(OpKind kind, const AppFile& file) {
  FuseOp op;
  op.kind = kind;
  op.file = file.kind;
  op.path = file.path;
  op.database = file.database;
  op.write_access = file.write_access;
  op.write_only = file.write_only;
  op.unlinked = file.fenced;
  op.own = file.own;
  return op;
}

/// 0, or -1 and errno.
int ask(const AppFile& file, const FuseOp& op, FunctionRef<int()> perform) {
  if (hook && !inside) {
    inside = true;
    hook();
    inside = false;
  }
  fuse::Observer* const observer = file.mount->observer;
  const int rc = observer != nullptr ? observer->run(op, perform) : perform();
  if (rc == 0) return 0;
  errno = rc;
  return -1;
}

/// Sets errno if it returns true.
bool is_fenced(int fd) {
  const auto found = files.find(fd);
  if (found == files.end() || !found->second.fenced) return false;
  errno = ESTALE;
  return true;
}

void add_directory(const Served& mount, int fd, bool own) {
  AppFile& file = files[fd] = {};
  file.mount = &mount;
  file.kind = FileKind::directory;
  file.own = own;
}

void add_file(AppFile file, int fd, OpKind how) {
  file.fd = fd;
  if (fuse::Observer* const observer = file.mount->observer) {
    file.asked_wal = file.kind == FileKind::wal && observer->side_files().needs_wal_writes(file.database);
    observer->opened(operation(how, file));
  }
  files[fd] = std::move(file);
}

void report_release(const AppFile& file) {
  if (file.mount->observer != nullptr && file.kind != FileKind::directory)
    file.mount->observer->released(operation(OpKind::open, file));
}

bool has_served_locks(const AppFile& file) {
  return file.mount->locks != nullptr && file.kind != FileKind::directory;
}

int app_open(const char* path, int flags, int mode) {
  const std::string real = backing(path);
  const Served* const mount = mount_of(path);
  if (mount == nullptr) {
    const int fd = ::open(real.c_str(), flags, mode);
    if (fd >= 0 && is_below_a_mount(real)) backing_files.insert(fd);
    return fd;
  }
  struct stat st{};
  if (::stat(real.c_str(), &st) == 0 && S_ISDIR(st.st_mode)) {
    const int fd = ::open(real.c_str(), flags, mode);
    if (fd >= 0) add_directory(*mount, fd, false);
    return fd;
  }
  AppFile file = describe(path);
  file.write_access = (flags & O_ACCMODE) != O_RDONLY;
  const bool exists = ::access(real.c_str(), F_OK) == 0;
  FuseOp op = operation(exists ? OpKind::open : OpKind::create, file);
  if (mount->before_open) {
    errno = mount->before_open(op);
    if (errno != 0) return -1;
  }
  const int fd = ::open(real.c_str(), flags, mode);
  if (fd >= 0) add_file(file, fd, op.kind);
  return fd;
}

int app_close(int fd) {
  const auto found = files.find(fd);
  if (found == files.end()) {
    backing_files.erase(fd);
    return ::close(fd);
  }
  const AppFile file = found->second;
  files.erase(found);
  if (has_served_locks(file) && !file.fenced) file.mount->locks->release(file);
  const int rc = ::close(fd);
  report_release(file);
  return rc;
}

std::shared_ptr<const storage::PendingFile> pending_file(int fd) {
  const auto found = files.find(fd);
  if (found == files.end() || found->second.kind != FileKind::database || found->second.fenced)
    return nullptr;
  fuse::Observer* const observer = found->second.mount->observer;
  return observer != nullptr ? observer->pending_file(found->second.path) : nullptr;
}

ssize_t app_pread(int fd, void* out, std::size_t n, off_t offset) {
  const auto pending = pending_file(fd);
  if (pending == nullptr) {
    const ssize_t length = ::pread(fd, out, n, offset);
    if (const auto found = files.find(fd); found != files.end() && length > 0)
      sqlite::show_change_counter(fd, found->second.shown_counter, static_cast<std::uint64_t>(offset),
                                  {static_cast<std::byte*>(out), static_cast<std::size_t>(length)});
    return length;
  }
  const auto length = pending->read(static_cast<std::uint64_t>(offset), {static_cast<std::byte*>(out), n});
  errno = EIO;
  return length.has_value() ? static_cast<ssize_t>(*length) : -1;
}

ssize_t app_pwrite(int fd, const void* data, std::size_t n, off_t offset) {
  if (is_fenced(fd)) return -1;
  const auto found = files.find(fd);
  const bool asked =
      found != files.end() && (found->second.kind == FileKind::database ||
                               found->second.kind == FileKind::journal || found->second.asked_wal);
  if (!asked) return real_pwrite(fd, data, n, offset);
  FuseOp op = operation(OpKind::write, found->second);
  op.offset = static_cast<std::uint64_t>(offset);
  op.data = ByteView(static_cast<const std::byte*>(data), n);
  const int rc = ask(found->second, op, [&] {
    if (real_pwrite(fd, data, n, offset) != static_cast<ssize_t>(n)) return EIO;
    std::uint32_t& shown = found->second.shown_counter;
    if (offset == 0 && sqlite::continues_change_counter(op.data, shown)) shown = 0;
    return 0;
  });
  return rc == 0 ? static_cast<ssize_t>(n) : -1;
}

int app_ftruncate(int fd, off_t size) {
  if (is_fenced(fd)) return -1;
  const auto found = files.find(fd);
  if (found == files.end()) return ::ftruncate(fd, size);
  FuseOp op = operation(OpKind::truncate, found->second);
  op.size = static_cast<std::uint64_t>(size);
  return ask(found->second, op, [&] { return ::ftruncate(fd, size) == 0 ? 0 : errno; });
}

bool app_sync(int fd, int& result) {
  const auto found = files.find(fd);
  if (found == files.end()) return false;
  const AppFile& file = found->second;
  const auto sync = [&] { return real_sync(fd, !file.own); };
  const bool asked = file.kind == FileKind::database || file.kind == FileKind::wal;
  result = asked ? ask(file, operation(OpKind::fsync, file), sync) : sync();
  return true;
}

int app_unlink(const char* path) {
  if (mount_of(path) == nullptr) return ::unlink(path);
  const std::string real = backing(path);
  struct stat st{};
  if (::lstat(real.c_str(), &st) != 0) return -1;
  const AppFile file = describe(path);
  FuseOp op = operation(OpKind::unlink, file);
  const auto has_database_open = [&file](const auto& one) {
    return one.second.mount == file.mount && one.second.kind == FileKind::database &&
           one.second.path == file.database && !one.second.own;
  };
  op.database_in_use =
      file.kind == FileKind::wal && std::count_if(files.begin(), files.end(), has_database_open) > 1;
  return ask(file, op, [&] { return ::unlink(real.c_str()) == 0 ? 0 : errno; });
}

std::optional<ssize_t> own_pwrite(int fd, const void* data, std::size_t n, off_t offset) {
  return files.contains(fd) ? std::optional(app_pwrite(fd, data, n, offset)) : std::nullopt;
}

std::optional<int> own_unlink(int directory, const char* name) {
  const auto root = files.find(directory);
  if (root == files.end()) return std::nullopt;
  return app_unlink((root->second.mount->prefix + "/" + name).c_str());
}

// Makes SQLite see a mounted file and its backing file as distinct files, as the kernel does. The file is
// also distinct from the one that a killed client used.
void change_device(const AppFile& file, struct stat& st) {
  const auto killed = file.mount->killed_clients.find(file.database);
  st.st_dev += 1 + (killed != file.mount->killed_clients.end() ? killed->second : 0);
}

int app_access(const char* path, int mode) {
  return ::access(backing(path).c_str(), mode);
}
int app_stat(const char* path, struct stat* st) {
  if (::stat(backing(path).c_str(), st) != 0) return -1;
  if (mount_of(path) != nullptr) change_device(describe(path), *st);
  return 0;
}
int app_fstat(int fd, struct stat* st) {
  if (is_fenced(fd) || ::fstat(fd, st) != 0) return -1;
  if (const auto found = files.find(fd); found != files.end()) change_device(found->second, *st);
  if (const auto pending = pending_file(fd))
    st->st_size = static_cast<off_t>(value_or(pending->size(), 0, "a read reports the error"));
  return 0;
}
int app_lstat(const char* path, struct stat* st) {
  return ::lstat(backing(path).c_str(), st);
}
ssize_t app_readlink(const char* path, char* out, std::size_t n) {
  return ::readlink(backing(path).c_str(), out, n);
}

int app_fcntl(int fd, int command, ...) {
  va_list rest;
  va_start(rest, command);
  void* const argument = va_arg(rest, void*);
  va_end(rest);
  switch (command) {
    case F_SETLK:
      command = F_OFD_SETLK;
      break;
    case F_SETLKW:
      command = F_OFD_SETLKW;
      break;
    case F_GETLK:
      command = F_OFD_GETLK;
      break;
    default:
      return ::fcntl(fd, command, argument);
  }
  auto* const lock = static_cast<struct flock*>(argument);
  // These clients lock the backing file itself, so they leave out the guards' bytes, as served locks do.
  if (lock->l_start + lock->l_len == static_cast<off_t>(storage::kGuardFirst + storage::kGuardBytes))
    lock->l_len -= static_cast<off_t>(storage::kGuardBytes);
  if (backing_files.contains(fd)) {  // a backing file does not share locks with the mounted file
    if (command == F_OFD_GETLK) lock->l_type = F_UNLCK;
    return 0;
  }
  lock->l_pid = 0;
  const auto found = files.find(fd);
  if (found == files.end() || !has_served_locks(found->second)) return ::fcntl(fd, command, argument);
  const AppFile& file = found->second;
  errno = command == F_OFD_GETLK ? file.mount->locks->test(file, *lock) : file.mount->locks->set(file, *lock);
  return errno == 0 ? 0 : -1;
}

template <class Function>
void replace(const char* name, Function function) {
  sqlite3_vfs* const vfs = sqlite3_vfs_find("unix");
  if (vfs->xSetSystemCall(vfs, name, reinterpret_cast<sqlite3_syscall_ptr>(function)) != SQLITE_OK)
    std::abort();
}

}  // namespace

AppMount& AppMount::instance() {
  static AppMount mount;
  return mount;
}

void AppMount::install() {
  sqlite3_initialize();
  replace("open", app_open);
  replace("close", app_close);
  replace("pread", app_pread);
  replace("pread64", app_pread);
  replace("pwrite", app_pwrite);
  replace("pwrite64", app_pwrite);
  replace("ftruncate", app_ftruncate);
  replace("unlink", app_unlink);
  replace("access", app_access);
  replace("stat", app_stat);
  replace("fstat", app_fstat);
  replace("lstat", app_lstat);
  replace("readlink", app_readlink);
  replace("fcntl", app_fcntl);
  set_app_sync(app_sync);
}

void AppMount::serve(const std::string& prefix, const std::string& directory, fuse::Observer* observer) {
  Served& mount = mounts[prefix];
  mount.prefix = prefix;
  mount.directory = directory;
  mount.observer = observer;
}

void AppMount::serve_locks(const std::string& prefix, LockServer* locks) {
  mounts[prefix].locks = locks;
}

void AppMount::adopt(const std::string& prefix, const std::string& path, int flags, int fd) {
  static std::once_flag hooked;
  std::call_once(hooked, [] { set_app_changes(own_pwrite, own_unlink); });
  if (path.empty()) return add_directory(mounts.at(prefix), fd, true);
  AppFile file = describe((prefix + "/" + path).c_str());
  file.write_access = (flags & O_ACCMODE) != O_RDONLY;
  file.own = true;
  add_file(std::move(file), fd, fuse::OpKind::open);
}

void AppMount::closing(int fd) {
  if (const auto adopted = files.extract(fd)) report_release(adopted.mapped());
}

int AppMount::truncate(int fd, off_t size) {
  return app_ftruncate(fd, size);
}

void AppMount::before_open(const std::string& prefix, std::function<int(const FuseOp&)> new_hook) {
  mounts[prefix].before_open = std::move(new_hook);
}

void AppMount::fence(const std::string& prefix, const std::string& database) {
  std::vector<AppFile> fenced;
  for (auto& [fd, file] : files) {
    if (file.mount->prefix != prefix || file.database != database || file.own || file.fenced) continue;
    file.fenced = true;
    if (has_served_locks(file)) fenced.push_back(file);
  }
  for (const AppFile& file : fenced) file.mount->locks->release(file);
}

// Each descriptor has its own counter here, because there is no shared page cache.
Result<void> AppMount::advance_change_counter(const std::string& prefix, const std::string& database,
                                              FunctionRef<Result<void>()> change) {
  const auto is_client = [&](const AppFile& file) {
    return file.mount->prefix == prefix && file.path == database && !file.own;
  };
  for (auto& [fd, file] : files)
    if (is_client(file)) file.shown_counter = sqlite::next_change_counter(fd, file.shown_counter);
  TRY(change());
  for (auto& [fd, file] : files)
    if (is_client(file) && sqlite::has_reached_change_counter(fd, file.shown_counter)) file.shown_counter = 0;
  return {};
}

void AppMount::kill_client(const std::string& path) {
  const AppFile database = describe(path.c_str());
  ++mounts.at(database.mount->prefix).killed_clients[database.path];
  for (const auto& [fd, file] : std::map(files))
    if (file.mount == database.mount && file.database == database.path && !file.own) (void)app_close(fd);
}

void AppMount::for_each_open(const std::string& prefix, const std::function<void(const FuseOp&)>& visit) {
  for (const auto& [fd, file] : std::map(files))
    if (file.mount->prefix == prefix && file.kind != FileKind::directory)
      visit(operation(fuse::OpKind::open, file));
}

void AppMount::before_operation(std::function<void()> new_hook) {
  hook = std::move(new_hook);
}

int AppMount::remove(const std::string& path) {
  return app_unlink(path.c_str());
}

int AppMount::copy_in(const std::string& from, const std::string& path) {
  constexpr std::size_t kPiece = 10'000;  // not page-aligned
  const auto content = read_file(real_file_system(), from, std::uint64_t{1} << 32);
  if (content.has_error()) return -1;
  AppFile file = describe(path.c_str());
  file.write_access = file.write_only = true;
  const bool exists = ::access(backing(path.c_str()).c_str(), F_OK) == 0;
  if (!exists) file.kind = FileKind::plain;  // until it begins like a database
  const int fd = ::open(backing(path.c_str()).c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
  if (fd < 0) return -1;
  file.mount->observer->opened(operation(exists ? fuse::OpKind::open : fuse::OpKind::create, file));
  file.kind = FileKind::database;
  files[fd] = file;
  int rc = exists ? app_ftruncate(fd, 0) : 0;
  for (std::size_t at = 0; at < content->size() && rc == 0; at += kPiece) {
    const std::size_t n = std::min(kPiece, content->size() - at);
    rc = app_pwrite(fd, content->data() + at, n, static_cast<off_t>(at)) == static_cast<ssize_t>(n) ? 0 : -1;
  }
  (void)app_close(fd);
  return rc;
}

int AppMount::rename(const std::string& from, const std::string& to) {
  const AppFile source = describe(from.c_str());
  const AppFile target = describe(to.c_str());
  FuseOp op = operation(fuse::OpKind::rename, source);
  op.new_path = target.path;
  op.replaces = ::access(backing(to.c_str()).c_str(), F_OK) == 0;
  if (op.replaces) op.replaced_kind = target.kind;
  return ask(source, op, [&] {
    return ::rename(backing(from.c_str()).c_str(), backing(to.c_str()).c_str()) == 0 ? 0 : errno;
  });
}

Connection::Connection(const std::string& path, bool create) {
  code_ =
      sqlite3_open_v2(path.c_str(), &db_, SQLITE_OPEN_READWRITE | (create ? SQLITE_OPEN_CREATE : 0), nullptr);
}

Connection::~Connection() {
  sqlite3_close(db_);
}

std::string Connection::value(const std::string& sql, int* code) {
  sqlite3_stmt* statement = nullptr;
  int rc = sqlite3_prepare_v2(db_, sql.c_str(), -1, &statement, nullptr);
  std::string text;
  if (rc == SQLITE_OK) {
    rc = sqlite3_step(statement);
    const unsigned char* column = rc == SQLITE_ROW ? sqlite3_column_text(statement, 0) : nullptr;
    if (column != nullptr) text = reinterpret_cast<const char*>(column);
    while (rc == SQLITE_ROW) rc = sqlite3_step(statement);
  }
  sqlite3_finalize(statement);
  if (code != nullptr) *code = rc == SQLITE_DONE ? SQLITE_OK : rc;
  return text;
}

}  // namespace sluice::powerloss
