#include "fuse/ops/fenced_side_files.h"

#include "base/clock.h"
#include "base/log.h"
#include "storage/store.h"

namespace sluice::fuse {
namespace {

/// Entries of missing files are dropped whenever the map's size is a multiple of this.
constexpr std::size_t kLeftoverPruneStep = 64;

}  // namespace

void FencedSideFiles::note(const std::string& database, const std::vector<NodeView>& nodes, ino_t renamed) {
  MutexLock lock(mutex_);
  struct stat st {};
  for (const NodeView& node : nodes) {
    const std::string& path = node.names->path;
    if (path != database + "-wal" && path != database + "-journal") continue;
    if (leftovers_.size() % kLeftoverPruneStep == 0)
      std::erase_if(leftovers_, [&](const auto& entry) { return p_.tree.stat(entry.first, st) != 0; });
    if (p_.tree.stat(path, st) == 0 && st.st_ino == node.backing_ino)
      leftovers_[path] = {FileStamp::of(st), renamed};
  }
}

void FencedSideFiles::note_wal(const std::string& database) {
  const std::string path = database + "-wal";
  MutexLock lock(mutex_);
  if (struct stat st{}; p_.tree.stat(path, st) == 0) leftovers_[path] = {FileStamp::of(st), 0};
}

void FencedSideFiles::remove(const std::string& database, ino_t arrived,
                             FunctionRef<void(const std::string&)> detach) {
  for (const std::string& path : {database + "-wal", database + "-journal"}) {
    Leftover left;
    {
      MutexLock lock(mutex_);
      const auto entry = leftovers_.extract(path);
      if (entry.empty()) continue;
      left = entry.mapped();
    }
    const bool returned = arrived != 0 && arrived == left.database;
    struct stat st {};
    if (!returned && p_.tree.stat(path, st) == 0 && FileStamp::of(st) == left.stamp) {
      detach(path);
      set_aside(path, st.st_size == 0);
    }
  }
}

void FencedSideFiles::set_aside(const std::string& path, bool empty) {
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
  const std::size_t slash = path.rfind('/');
  if (const auto parent = p_.nodes.find_path(slash == std::string::npos ? "" : path.substr(0, slash)))
    p_.invalidator.post(*parent);
}

}  // namespace sluice::fuse
