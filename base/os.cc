#include "base/os.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <climits>
#include <cstdlib>

#include "base/log.h"
#include "base/real_file.h"

namespace sluice {
namespace {

class RealFileSystem final : public FileSystem {
 public:
  RealFileSystem() = default;
  RealFileSystem(UniqueFd root, std::string directory)
      : root_(std::move(root)), directory_(std::move(directory)) {}

  confined::Path locate(const std::string& path) const override {
    if (!root_) return {AT_FDCWD, path, true};
    if (path == directory_) return {root_.get(), ""};
    const bool inside = path.starts_with(directory_) && path[directory_.size()] == '/';
    return {root_.get(), inside ? path.substr(directory_.size() + 1) : std::string("..")};
  }

  Result<std::unique_ptr<File>> open(const std::string& path, OpenMode mode) override {
    int flags = mode.write ? O_RDWR : O_RDONLY;
    if (mode.create) flags |= O_CREAT;
    if (mode.exclusive) flags |= O_EXCL;
    UniqueFd fd;
    if (const int err = confined::open_regular(locate(path), flags, 0644, fd))
      return errno_error("open " + path, err);
    return make_real_file(*this, std::move(fd), path, mode.write);
  }

  Result<void> rename(const std::string& from, const std::string& to) override {
    if (const int err = confined::rename(locate(from), locate(to)))
      return errno_error("rename " + from + " to " + to, err);
    return {};
  }

  Result<void> unlink(const std::string& path) override {
    if (const int err = confined::unlink(locate(path))) return errno_error("unlink " + path, err);
    return {};
  }

  Result<void> remove_directory(const std::string& path) override {
    if (const int err = confined::remove_directory(locate(path))) return errno_error("rmdir " + path, err);
    return {};
  }

  Result<bool> exists(const std::string& path) override {
    struct stat st{};
    const int err = confined::stat(locate(path), st);
    if (err == 0) return true;
    if (err == ENOENT || err == ENOTDIR || err == ENAMETOOLONG) return false;
    return errno_error("stat " + path, err);
  }

  Result<void> make_directories(const std::string& path) override {
    for (std::size_t end = path.find('/', directory_.size() + 1);; end = path.find('/', end + 1)) {
      const std::string prefix = path.substr(0, end);
      const int err = confined::make_directory(locate(prefix), 0755);
      if (err != 0 && err != EEXIST) return errno_error("mkdir " + prefix, err);
      if (end == std::string::npos) break;
    }
    UniqueFd fd;
    if (const int err = confined::open(locate(path), O_PATH | O_DIRECTORY, 0, fd))
      return errno_error("mkdir " + path, err);
    return {};
  }

  Result<std::vector<DirEntry>> list(const std::string& path) override {
    TRY_ASSIGN(UniqueFd fd, open_directory(path));
    const DirPtr dir(::fdopendir(fd.get()));
    if (dir == nullptr) return errno_error("open directory " + path, errno);
    const int listed = fd.release();
    std::vector<DirEntry> entries;
    errno = 0;
    while (const dirent* entry = ::readdir(dir.get())) {
      const std::string name = entry->d_name;
      if (name == "." || name == "..") continue;
      bool is_directory = entry->d_type == DT_DIR;
      if (entry->d_type == DT_UNKNOWN) {
        struct stat st{};
        is_directory = confined::stat({listed, name}, st) == 0 && S_ISDIR(st.st_mode);
      }
      entries.push_back({name, is_directory});
      errno = 0;
    }
    const int err = errno;
    if (err != 0) return errno_error("read directory " + path, err);
    return entries;
  }

  Result<void> sync_directory(const std::string& path) override {
    if (root_ && path == parent_directory(directory_)) return real_file_system().sync_directory(path);
    TRY_ASSIGN(const UniqueFd fd, open_directory(path));
    if (::fsync(fd.get()) != 0) return errno_error("fsync directory " + path, errno);
    return {};
  }

  Result<void> sync_everything(const std::string& path) override {
    TRY_ASSIGN(const UniqueFd fd, open_directory(path));
    if (::syncfs(fd.get()) != 0) return errno_error("syncfs " + path, errno);
    return {};
  }

 private:
  Result<UniqueFd> open_directory(const std::string& path) const {
    UniqueFd fd;
    if (const int err = confined::open(locate(path), O_RDONLY | O_DIRECTORY, 0, fd))
      return errno_error("open directory " + path, root_ && err == ENOTDIR ? ENOENT : err);
    return fd;
  }

  UniqueFd root_;  ///< not open in real_file_system()
  std::string directory_;
};

}  // namespace

FileSystem& real_file_system() {
  static auto* const fs = new RealFileSystem;
  return *fs;
}

Result<std::unique_ptr<FileSystem>> file_system_beneath(const std::string& directory) {
  UniqueFd root(::open(directory.c_str(), O_PATH | O_DIRECTORY | O_CLOEXEC));
  if (!root) return errno_error("open directory " + directory, errno);
  return std::unique_ptr<FileSystem>(new RealFileSystem(std::move(root), directory));
}

Result<std::string> canonical_path(const std::string& path) {
  std::array<char, PATH_MAX> resolved{};
  if (::realpath(path.c_str(), resolved.data()) == nullptr) return errno_error("resolve " + path, errno);
  return std::string(resolved.data());
}

Result<bool> file_exists(FileSystem& fs, const std::string& path) {
  struct stat st{};
  const int err = confined::stat_regular(fs.locate(path), st);
  if (err != 0 && err != ENOENT) return errno_error("stat " + path, err);
  return err == 0;
}

Result<Bytes> read_file(FileSystem& fs, const std::string& path, std::uint64_t limit_bytes) {
  TRY_ASSIGN(const auto file, fs.open(path, {}));
  TRY_ASSIGN(const std::uint64_t size, file->size());
  if (size > limit_bytes) {
    return make_error(Errc::too_large, path + " has " + std::to_string(size) + " bytes, at most " +
                                           std::to_string(limit_bytes) + " are expected");
  }
  Bytes data(size);
  TRY_ASSIGN(const std::size_t n, file->read_at(0, data));
  data.resize(n);
  return data;
}

Result<void> write_file_atomically(FileSystem& fs, const std::string& path, ByteView data) {
  const std::string temporary = path + ".tmp";
  {
    TRY_ASSIGN(const auto file, fs.open(temporary, {.write = true, .create = true}));
    TRY(file->truncate(0));
    TRY(file->write_at(0, data));
    TRY(file->sync_data());
  }
  TRY(fs.rename(temporary, path));
  return fs.sync_directory(parent_directory(path));
}

std::string parent_directory(const std::string& path) {
  const std::size_t slash = path.rfind('/');
  if (slash == std::string::npos) return ".";
  return slash == 0 ? "/" : path.substr(0, slash);
}

Result<void> unlink_if_exists(FileSystem& fs, const std::string& path) {
  const Result<void> removed = fs.unlink(path);
  const int err = removed.has_error() ? removed.error().sys_errno : 0;
  return err == ENOENT || err == ENOTDIR || err == EISDIR || err == ENAMETOOLONG ? Result<void>() : removed;
}

int read_all(int fd, std::uint64_t offset, ByteSpan out, std::size_t& done) {
  done = 0;
  while (done < out.size()) {
    const ssize_t n = ::pread(fd, out.data() + done, out.size() - done, static_cast<off_t>(offset + done));
    if (n < 0 && errno == EINTR) continue;
    if (n < 0) return errno;
    if (n == 0) break;
    done += static_cast<std::size_t>(n);
  }
  return 0;
}

int write_all(int fd, std::uint64_t offset, ByteView data, std::size_t& done) {
  done = 0;
  while (done < data.size()) {
    const ssize_t n = ::pwrite(fd, data.data() + done, data.size() - done, static_cast<off_t>(offset + done));
    if (n < 0 && errno == EINTR) continue;
    if (n < 0) return errno;
    done += static_cast<std::size_t>(n);
  }
  return 0;
}

Result<void> read_full(int fd, std::uint64_t offset, ByteSpan out, const std::string& what) {
  std::size_t done = 0;
  if (const int err = read_all(fd, offset, out, done)) return errno_error("read " + what, err);
  if (done == out.size()) return {};
  return make_error(Errc::corrupt, what + " ends at byte " + std::to_string(offset + done));
}

Result<void> write_full(int fd, std::uint64_t offset, ByteView data, const std::string& what) {
  std::size_t done = 0;
  if (const int err = write_all(fd, offset, data, done)) return errno_error("write " + what, err);
  return {};
}

Result<std::uint64_t> file_size(int fd, const std::string& what) {
  struct stat st{};
  if (::fstat(fd, &st) != 0) return errno_error("stat " + what, errno);
  return static_cast<std::uint64_t>(st.st_size);
}

Result<void> sync_data(int fd, const std::string& what) {
  if (::fdatasync(fd) != 0) return errno_error("fdatasync " + what, errno);
  return {};
}

Result<void> allocate(int fd, std::uint64_t offset, std::uint64_t length, const std::string& what) {
  int rc = 0;
  do {
    rc = ::fallocate(fd, FALLOC_FL_KEEP_SIZE, static_cast<off_t>(offset), static_cast<off_t>(length));
  } while (rc != 0 && errno == EINTR);
  if (rc == 0 || errno == EOPNOTSUPP) return {};
  return errno_error("allocate " + what, errno);
}

void inherit_owner(int fd, const std::string& model, unsigned mode_mask) {
  struct stat st{};
  if (confined::stat_regular(confined::absolute(model), st) != 0) return;
  // Best effort: only root can change the owner.
  if (::fchmod(fd, st.st_mode & mode_mask & 0777) != 0) LOG_DEBUG("fchmod like {}: errno {}", model, errno);
  if (::geteuid() == 0 && ::fchown(fd, st.st_uid, st.st_gid) != 0) {
    LOG_DEBUG("fchown like {}: errno {}", model, errno);
  }
}

}  // namespace sluice
