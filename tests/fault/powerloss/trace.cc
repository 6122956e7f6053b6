#include "tests/fault/powerloss/trace.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <utility>

namespace sluice::powerloss {
namespace {

constexpr std::size_t kPiece = 512;

Bytes content_of(int fd) {
  struct stat st{};
  if (::fstat(fd, &st) != 0) std::abort();
  Bytes content(static_cast<std::size_t>(st.st_size));
  for (std::size_t done = 0; done < content.size();) {
    const ssize_t n = ::pread(fd, content.data() + done, content.size() - done, static_cast<off_t>(done));
    if (n <= 0) break;
    done += static_cast<std::size_t>(n);
  }
  return content;
}

Recorder*& current() {
  static Recorder first;
  static Recorder* recorder = &first;
  return recorder;
}

}  // namespace

Recorder& Recorder::instance() {
  return *current();
}
void Recorder::use(Recorder& recorder) {
  current() = &recorder;
}

void Recorder::add(Op op) {
  ops_.push_back(std::move(op));
  if (done_) done_();
}

Attributes attributes_of(const std::string& path, const struct stat& st) {
  char id[8];
  const ssize_t size = S_ISREG(st.st_mode) ? ::getxattr(path.c_str(), kFileIdAttribute, id, sizeof id) : 0;
  return {st.st_mode & 07777, st.st_mtim,
          std::string(id, static_cast<std::size_t>(std::max<ssize_t>(size, 0)))};
}

// Does not count as an operation, because it is a part of the next one.
void Recorder::add_attributes(const std::string& path, const struct stat& st) {
  Op op;
  op.kind = OpKind::attributes;
  op.file = number_of(st.st_dev, st.st_ino, false);
  op.attributes = attributes_of(path, st);
  if (records_attributes_ && op.file >= 0) ops_.push_back(std::move(op));
}

void Recorder::touch(int fd) {
  if (!records_attributes_) return;
  timespec times[2] = {{0, UTIME_OMIT}, {}};
  ::clock_gettime(CLOCK_REALTIME, &times[1]);
  struct stat st{};
  if ((!is_starting_ && ::futimens(fd, times) != 0) || ::fstat(fd, &st) != 0) std::abort();
  add_attributes("/proc/self/fd/" + std::to_string(fd), st);
}

void Recorder::start(const std::string& root) {
  const std::lock_guard lock(mutex_);
  root_ = root;
  ops_.clear();
  numbers_.clear();
  shared_memory_.clear();
  struct stat st{};
  if (::stat(root.c_str(), &st) != 0) std::abort();
  (void)number_of(st.st_dev, st.st_ino, true);
  on_ = is_starting_ = true;
  add_existing(root);
  is_starting_ = false;
  if (records_attributes_) synced_everything();
}

void Recorder::add_existing(const std::string& directory) {
  if (std::filesystem::is_empty(directory)) return;
  for (const auto& entry : std::filesystem::directory_iterator(directory)) {
    const std::string path = entry.path();
    if (entry.is_symlink()) {
      made_symlink(path.c_str());
      continue;
    }
    if (struct stat st{}; ::lstat(path.c_str(), &st) == 0 && number_of(st.st_dev, st.st_ino, false) >= 0) {
      linked(path.c_str());
      continue;
    }
    if (entry.is_directory()) {
      made_directory(path.c_str());
      add_existing(path);
      continue;
    }
    const int fd = real_open(path.c_str(), O_RDONLY | O_CLOEXEC, 0);
    if (fd < 0) std::abort();
    opened(path.c_str(), fd, true, false);
    const Bytes content = content_of(fd);
    written(fd, 0, content.data(), content.size());
    synced(fd);
    ::close(fd);
  }
  Op op;
  op.kind = OpKind::sync_directory;
  op.file = file_at(directory.c_str());
  add(std::move(op));
}

std::vector<Op> Recorder::stop() {
  const std::lock_guard lock(mutex_);
  return abandon();
}

std::vector<Op> Recorder::abandon() {
  done_ = nullptr;
  scan_mappings();
  on_ = false;
  for (auto& [file, mapping] : mapped_) ::close(mapping.fd);
  mapped_.clear();
  return std::move(ops_);
}

bool Recorder::note(int number) {
  const std::lock_guard lock(mutex_);
  if (!on_) return false;
  scan_mappings();
  Op op;
  op.kind = OpKind::note;
  op.note = number;
  add(std::move(op));
  return true;
}

std::size_t Recorder::size() {
  const std::lock_guard lock(mutex_);
  return ops_.size();
}

bool Recorder::watches(const char* path) const {
  return on_ && std::strncmp(path, root_.c_str(), root_.size()) == 0 &&
         (path[root_.size()] == '/' || path[root_.size()] == 0);
}

int Recorder::number_of(dev_t device, ino_t inode, bool add_it) {
  const auto found = numbers_.find({device, inode});
  if (found != numbers_.end()) return found->second;
  if (!add_it) return -1;
  const int number = static_cast<int>(numbers_.size());
  numbers_[{device, inode}] = number;
  return number;
}

int Recorder::number_of_fd(int fd, bool* directory) {
  struct stat st{};
  if (!on_ || ::fstat(fd, &st) != 0) return -1;
  if (directory != nullptr) *directory = S_ISDIR(st.st_mode);
  if (!S_ISREG(st.st_mode) && !S_ISDIR(st.st_mode)) return -1;
  return number_of(st.st_dev, st.st_ino, false);
}

int Recorder::parent_of(const char* path, std::string& name) {
  const std::string text(path);
  const std::size_t slash = text.rfind('/');
  name = text.substr(slash + 1);
  struct stat st{};
  if (::stat(text.substr(0, slash).c_str(), &st) != 0) return -1;
  return number_of(st.st_dev, st.st_ino, true);
}

int Recorder::file_at(const char* path) {
  struct stat st{};
  if (::lstat(path, &st) != 0) return -1;
  return number_of(st.st_dev, st.st_ino, true);
}

void Recorder::opened(const char* path, int fd, bool created, bool truncated_it) {
  if (created) {
    struct stat st{};
    if (::fstat(fd, &st) != 0) std::abort();
    look_often();
    Op op;
    op.kind = OpKind::create;
    op.file = number_of(st.st_dev, st.st_ino, true);
    op.directory = parent_of(path, op.name);
    if (op.name.ends_with("-shm")) shared_memory_[op.file] = true;
    touch(fd);
    add(std::move(op));
  } else if (truncated_it) {
    truncated(fd, 0);
  }
}

void Recorder::written(int fd, std::uint64_t offset, const void* data, std::size_t n) {
  const int file = number_of_fd(fd);
  if (file < 0 || shared_memory_.contains(file)) return;
  const auto mapping = mapped_.find(file);
  if (mapping != mapped_.end()) {
    scan_mappings();  // finds this write, too
    return;
  }
  look_often();
  Op op;
  op.kind = OpKind::write;
  op.file = file;
  op.offset = offset;
  const auto* bytes = static_cast<const std::byte*>(data);
  op.data.assign(bytes, bytes + n);
  touch(fd);
  add(std::move(op));
}

void Recorder::truncated(int fd, std::uint64_t size) {
  const int file = number_of_fd(fd);
  if (file < 0 || shared_memory_.contains(file)) return;
  const auto mapping = mapped_.find(file);
  if (mapping != mapped_.end()) mapping->second.known.resize(static_cast<std::size_t>(size));
  look_often();
  Op op;
  op.kind = OpKind::truncate;
  op.file = file;
  op.offset = size;
  touch(fd);
  add(std::move(op));
}

void Recorder::before_sync(int fd) {
  if (number_of_fd(fd) >= 0) scan_mappings();
}

void Recorder::synced(int fd) {
  bool directory = false;
  const int file = number_of_fd(fd, &directory);
  if (file < 0) return;
  Op op;
  op.kind = directory ? OpKind::sync_directory : OpKind::sync;
  op.file = file;
  add(std::move(op));
}

void Recorder::made_directory(const char* path) {
  look_often();
  Op op;
  op.kind = OpKind::make_directory;
  op.directory = parent_of(path, op.name);
  op.file = file_at(path);
  if (struct stat st{}; ::lstat(path, &st) == 0) add_attributes(path, st);
  add(std::move(op));
}

void Recorder::linked(const char* path) {
  look_often();
  Op op;
  op.kind = OpKind::link;
  op.directory = parent_of(path, op.name);
  op.file = file_at(path);
  add(std::move(op));
}

void Recorder::made_symlink(const char* path) {
  look_often();
  Op op;
  op.kind = OpKind::symlink;
  op.directory = parent_of(path, op.name);
  op.file = file_at(path);
  op.to_name = std::filesystem::read_symlink(path);
  add(std::move(op));
}

void Recorder::changed_attributes(const char* path) {
  struct stat st{};
  if (!records_attributes_ || ::lstat(path, &st) != 0) return;
  add_attributes(path, st);
  if (done_) done_();
}

void Recorder::changed_attributes_of(int fd) {
  struct stat st{};
  if (!records_attributes_ || ::fstat(fd, &st) != 0) return;
  add_attributes("/proc/self/fd/" + std::to_string(fd), st);
  if (done_) done_();
}

void Recorder::synced_everything() {
  if (!on_) return;
  scan_mappings();
  Op op;
  op.kind = OpKind::sync_everything;
  add(std::move(op));
}

void Recorder::removed(const char* path, int file, bool directory) {
  look_often();
  Op op;
  op.kind = directory ? OpKind::remove_directory : OpKind::unlink;
  op.file = file;
  op.directory = parent_of(path, op.name);
  add(std::move(op));
}

void Recorder::renamed(const char* from, const char* to, int file) {
  look_often();
  Op op;
  op.kind = OpKind::rename;
  op.file = file;
  op.directory = parent_of(from, op.name);
  op.to_directory = parent_of(to, op.to_name);
  add(std::move(op));
}

void Recorder::mapped(int fd) {
  const int file = number_of_fd(fd);
  if (file < 0 || shared_memory_.contains(file) || mapped_.contains(file)) return;
  const int copy = real_open(("/proc/self/fd/" + std::to_string(fd)).c_str(), O_RDONLY | O_CLOEXEC, 0);
  if (copy < 0) std::abort();
  mapped_[file] = {copy, content_of(copy)};
}

// Skips holes. A new hole results from a truncation, which the trace already contains.
void Recorder::scan_mappings() {
  static thread_local Bytes now(std::size_t{64} * 1024);
  for (auto& [file, mapping] : mapped_) {
    struct stat st{};
    if (::fstat(mapping.fd, &st) != 0) std::abort();
    mapping.known.resize(static_cast<std::size_t>(st.st_size));
    off_t at = 0;
    while ((at = ::lseek(mapping.fd, at, SEEK_DATA)) >= 0) {
      for (const off_t end = ::lseek(mapping.fd, at, SEEK_HOLE); at < end;) {
        const std::size_t want = std::min(now.size(), static_cast<std::size_t>(end - at));
        const ssize_t n = ::pread(mapping.fd, now.data(), want, at);
        if (n <= 0) std::abort();
        compare_mapped(file, mapping, static_cast<std::size_t>(at),
                       ByteView(now).first(static_cast<std::size_t>(n)));
        at += n;
      }
    }
  }
}

void Recorder::compare_mapped(int file, MappedFile& mapping, std::size_t offset, ByteView now) {
  std::byte* const known = mapping.known.data() + offset;
  if (std::memcmp(known, now.data(), now.size()) == 0) return;
  for (std::size_t at = 0; at < now.size(); at += kPiece) {
    const std::size_t n = std::min(kPiece, now.size() - at);
    if (std::memcmp(known + at, now.data() + at, n) == 0) continue;
    Op op;
    op.kind = OpKind::write;
    op.file = file;
    op.offset = offset + at;
    op.data.assign(now.data() + at, now.data() + at + n);
    add(std::move(op));
  }
  std::memcpy(known, now.data(), now.size());
}

}  // namespace sluice::powerloss
