#include "fuse/ops/fenced_side_files.h"

#include <fcntl.h>
#include <sys/xattr.h>

#include <algorithm>
#include <array>

#include "base/check.h"
#include "base/clock.h"
#include "base/log.h"
#include "storage/store.h"
#include "storage/tree/fence_mark.h"

namespace sluice::fuse {

// Names the content and the directory entry, but not the directory's path.
std::string FencedSideFiles::identify(const std::string& path, const struct stat& st) const {
  const std::size_t slash = path.rfind('/');
  struct stat directory{};
  if (slash != std::string::npos) p_.tree.stat(path.substr(0, slash), directory);
  return fmt::format("{} {} {}.{} {}/{}/", st.st_ino, st.st_size, st.st_mtim.tv_sec, st.st_mtim.tv_nsec,
                     directory.st_ino, path.substr(slash + 1));
}

void FencedSideFiles::mark(const std::string& path, ino_t renamed) {
  CHECK(path.ends_with("-wal") || path.ends_with("-journal"));
  struct stat st{};
  if (p_.tree.stat(path, st) != 0) return;
  UniqueFd file;
  int err = p_.tree.open_file(path, O_RDONLY, 0, file);
  // An earlier copy can have the same size and time. If the user restored it, cp -p would reproduce the
  // marked identity, and rsync would skip the file. rsync compares whole seconds.
  const std::array times{timespec{0, UTIME_OMIT}, timespec{st.st_mtim.tv_sec + 1, st.st_mtim.tv_nsec}};
  if (err == 0 && ::futimens(file.get(), times.data()) == 0) st.st_mtim = times[1];
  const std::string value = identify(path, st) + std::to_string(renamed);
  if (err == 0 && ::fsetxattr(file.get(), storage::kFenceMarkAttribute, value.data(), value.size(), 0) != 0)
    err = errno;
  if (err == 0) return;
  LOG_WARN("{}; remove that file before a new database takes the name after a restart",
           errno_error("mark " + path + " as left by its database", err).to_string());
  MutexLock lock(mutex_);
  std::erase_if(unsaved_, [&](const auto& entry) { return !p_.tree.exists(entry.first); });
  unsaved_[path] = value;
}

// Returns an empty string if the file has no mark. `file` is a descriptor of `path`, or -1.
std::string FencedSideFiles::read_mark(const std::string& path, int file) {
  {
    MutexLock lock(mutex_);
    if (const auto entry = unsaved_.find(path); entry != unsaved_.end()) return entry->second;
  }
  std::array<char, 512> value{};
  const ssize_t size = ::fgetxattr(file, storage::kFenceMarkAttribute, value.data(), value.size());
  return size > 0 ? std::string(value.data(), static_cast<std::size_t>(size)) : std::string();
}

void FencedSideFiles::note(const std::string& database, const std::vector<NodeView>& nodes, ino_t renamed) {
  for (const std::string& path : {database + "-wal", database + "-journal"}) {
    struct stat st{};
    if (p_.tree.stat(path, st) == 0 && std::ranges::count(nodes, st.st_ino, &NodeView::backing_ino) != 0)
      mark(path, renamed);
  }
}

void FencedSideFiles::note_wal(const std::string& database) {
  mark(database + "-wal", 0);
}

void FencedSideFiles::remove(const std::string& database, ino_t arrived,
                             FunctionRef<void(const std::string&)> detach) {
  for (const std::string& path : {database + "-wal", database + "-journal"}) {
    struct stat st{};
    if (p_.tree.stat(path, st) != 0 || !S_ISREG(st.st_mode)) continue;
    UniqueFd file;
    p_.tree.open_file(path, O_RDONLY, 0, file);
    const std::string mark = read_mark(path, file.get());
    if (mark.empty()) continue;
    const std::string identity = identify(path, st);
    const bool has_returned = arrived != 0 && mark == identity + std::to_string(arrived);
    if (mark.starts_with(identity) && !has_returned) {
      detach(path);
      set_aside(path, st.st_size == 0);
    }
    // The mark goes last, so that a request that is repeated after a crash still finds it.
    (void)::fremovexattr(file.get(), storage::kFenceMarkAttribute);
    MutexLock lock(mutex_);
    unsaved_.erase(path);
  }
}

void FencedSideFiles::set_aside(const std::string& path, bool empty) {
  CHECK(path.ends_with("-wal") || path.ends_with("-journal"));
  const std::string name =
      fmt::format("{}-replaced-{}", storage::escape_name(path), system_clock().wall_ms());
  std::string kept = lost_found_ + "/" + name;
  int err = 0;
  if (empty) {
    err = p_.tree.unlink(path);
  } else if (lost_found_.empty() || confined::rename(p_.tree.locate(path), confined::absolute(kept)) != 0) {
    kept = path.substr(0, path.rfind('/') + 1) + name;  // it may have the old database's last commits
    err = p_.tree.rename(path, kept, 0);
  }
  if (err != 0) {
    LOG_ERROR("{}; move it away before opening the database",
              errno_error("move " + path + ", which belongs to a replaced database", err).to_string());
  } else if (!empty) {
    LOG_WARN("{} belongs to a database that was replaced: moved to {}", path, kept);
  }
  if (const auto parent = p_.nodes.find_parent(path)) p_.invalidator.post(*parent);
}

}  // namespace sluice::fuse
