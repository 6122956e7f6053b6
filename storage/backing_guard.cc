#include "storage/backing_guard.h"

#include <sys/mman.h>
#include <sys/resource.h>

#include "storage/mount_access.h"

namespace sluice::storage {
namespace {

/// Half of Linux's default for vm.max_map_count.
constexpr std::size_t kMaxGuardMappings = 32'768;

std::string guard_label(ino_t inode) {
  return "guard-" + to_hex(inode);
}

Result<void> lock_guard_byte(int file, const std::string& path) {
  for (std::uint64_t byte = kGuardFirst; byte < kGuardFirst + kGuardBytes; ++byte) {
    Result<void> locked = ofd_lock(file, F_WRLCK, byte, 1);
    if (locked.has_value() || locked.error().code != Errc::busy) return locked;
  }
  const std::string holders = lock_holders(file, kGuardFirst, kGuardBytes);
  return make_error(Errc::in_use,
                    fmt::format("{} has {} open; end it, and open databases only in the mount",
                                holders.empty() ? "another program" : "process " + holders, path));
}

}  // namespace

std::vector<struct flock> around_guard_bytes(const struct flock& lock) {
  constexpr auto kFirst = static_cast<off_t>(kGuardFirst);
  constexpr auto kEnd = static_cast<off_t>(kGuardFirst + kGuardBytes);
  const auto reaches_beyond = [&lock](off_t byte) {
    return lock.l_len == 0 || lock.l_len > byte - lock.l_start;
  };
  if (lock.l_start >= kEnd || !reaches_beyond(kFirst)) return {lock};
  std::vector<struct flock> parts;
  if (lock.l_start < kFirst) parts.emplace_back(lock).l_len = kFirst - lock.l_start;
  if (reaches_beyond(kEnd)) {
    struct flock& above = parts.emplace_back(lock);
    above.l_start = kEnd;
    if (lock.l_len != 0) above.l_len -= kEnd - lock.l_start;
  }
  return parts;
}

void BackingGuard::start(DescriptorStore* descriptors) {
  rlimit limit{};
  (void)::getrlimit(RLIMIT_NOFILE, &limit);
  MutexLock lock(mutex_);
  is_started_ = true;
  descriptors_ = descriptors;
  // The supervisor has the same limit, and needs the rest for the clients' locks.
  spare_descriptors_ = descriptors != nullptr ? limit.rlim_cur / 4 : 0;
}

// A lock lasts as long as its open file description. A mapping keeps that without using up a descriptor.
Result<BackingGuard::Held> BackingGuard::lock(UniqueFd file, const std::string& name, ino_t inode) {
  TRY(lock_guard_byte(file.get(), tree_ + "/" + name));
  Held held{.name = name, .inode = inode, .serial = ++serial_};
  if (spare_descriptors_ != 0) {
    TRY(descriptors_->keep(guard_label(inode), file.get()));
    held.is_stored = true;
    --spare_descriptors_;
  }
  void* const address = held_.size() < kMaxGuardMappings
                            ? ::mmap(nullptr, 1, PROT_NONE, MAP_SHARED, file.get(), 0)
                            : MAP_FAILED;
  if (address != MAP_FAILED)
    held.mapping = Mapping(address, 1);
  else
    held.file = std::move(file);
  return held;
}

Result<void> BackingGuard::hold(const std::string& name) {
  std::optional<Held> former;
  MutexLock locked(mutex_);
  if (!is_started_) return {};
  const std::string path = tree_ + "/" + name;
  UniqueFd file;
  const int err = confined::open_regular(fs_.locate(path), O_RDWR, 0, file);
  if (err == ENOENT) return {};
  struct stat st{};
  if (err != 0 || ::fstat(file.get(), &st) != 0) return errno_error("open " + path, err != 0 ? err : errno);
  auto found = held_.find(st.st_ino);
  if (found == held_.end()) {
    TRY_ASSIGN(Held held, lock(std::move(file), name, st.st_ino));
    held.stamp = Stamp::of(st);
    found = held_.emplace(st.st_ino, std::move(held)).first;
  } else {
    inodes_.erase(std::exchange(found->second.name, name));  // it may have been renamed
  }
  former = take(name);
  inodes_.emplace(name, st.st_ino);
  return {};
}

Result<void> BackingGuard::probe(const std::string& name) const {
  const std::string path = tree_ + "/" + name;
  UniqueFd file;
  if (confined::open_regular(fs_.locate(path), O_RDWR, 0, file) != 0) return {};  // recovery deals with that
  return lock_guard_byte(file.get(), path);
}

void BackingGuard::release(const std::string& name) {
  std::optional<Held> former;
  MutexLock lock(mutex_);
  former = take(name);
}

std::optional<BackingGuard::Held> BackingGuard::take(const std::string& name) {
  const auto inode = inodes_.extract(name);
  if (inode.empty()) return std::nullopt;
  Held held = std::move(held_.extract(inode.mapped()).mapped());
  if (held.is_stored) {
    descriptors_->drop(guard_label(inode.mapped()));
    ++spare_descriptors_;
  }
  return held;
}

void BackingGuard::compare(Held& held, const struct stat& st) {
  if (held.own_writes == 0 && std::exchange(held.stamp, Stamp::of(st)) != Stamp::of(st))
    held.is_written = true;
}

BackingGuard::Finding BackingGuard::examine(const std::string& name) {
  MutexLock lock(mutex_);
  const auto inode = inodes_.find(name);
  if (inode == inodes_.end()) return Finding::untouched;
  struct stat st{};
  const int err = confined::stat_regular(fs_.locate(tree_ + "/" + name), st);
  if (err == ENOENT || (err == 0 && st.st_ino != inode->second)) return Finding::replaced;
  if (err != 0) return Finding::written;
  Held& held = held_.at(inode->second);
  compare(held, st);
  return held.is_written ? Finding::written : Finding::untouched;
}

BackingGuard::Held* BackingGuard::find(int fd) {
  struct stat st{};
  const auto found = ::fstat(fd, &st) == 0 ? held_.find(st.st_ino) : held_.end();
  if (found == held_.end()) return nullptr;
  compare(found->second, st);
  return &found->second;
}

bool BackingGuard::is_written(int fd) {
  MutexLock lock(mutex_);
  const Held* const held = find(fd);
  return held != nullptr && held->is_written;
}

void BackingGuard::suspect(const std::string& name) {
  MutexLock lock(mutex_);
  if (const auto inode = inodes_.find(name); inode != inodes_.end())
    held_.at(inode->second).is_written = true;
}

// A write during the comparison has changed the stamp again, so the next examine() finds it.
void BackingGuard::clear_suspicion(const std::string& name) {
  MutexLock lock(mutex_);
  if (const auto inode = inodes_.find(name); inode != inodes_.end())
    held_.at(inode->second).is_written = false;
}

BackingGuard::OwnWrite::OwnWrite(BackingGuard* guard, int fd) : fd_(fd) {
  if (guard == nullptr) return;
  MutexLock lock(guard->mutex_);
  Held* const held = guard->find(fd);
  if (held == nullptr) return;
  ++held->own_writes;
  guard_ = guard;
  inode_ = held->inode;
  serial_ = held->serial;
}

BackingGuard::OwnWrite::~OwnWrite() {
  if (guard_ == nullptr) return;
  const int saved_errno = errno;
  MutexLock lock(guard_->mutex_);
  const auto found = guard_->held_.find(inode_);
  if (found != guard_->held_.end() && found->second.serial == serial_) {
    Held& held = found->second;
    --held.own_writes;
    if (struct stat st{}; ::fstat(fd_, &st) == 0) held.stamp = Stamp::of(st);
  }
  errno = saved_errno;
}

}  // namespace sluice::storage
