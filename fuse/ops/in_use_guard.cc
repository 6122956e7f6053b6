#include "fuse/ops/in_use_guard.h"

#include <algorithm>
#include <thread>

#include "base/check.h"
#include "fuse/files/kind.h"

namespace sluice::fuse {
namespace {

/// Also longer than the second for which the primary keeps a database open after a replica's commit.
constexpr auto kCloseWait = std::chrono::milliseconds(1500);

bool becomes_false(FunctionRef<bool()> condition) {
  const MonotonicTime deadline = deadline_in(kCloseWait);
  for (auto pause = std::chrono::microseconds(50); condition(); pause += pause / 4) {
    if (monotonic_now() >= deadline) return false;
    std::this_thread::sleep_for(pause);
  }
  return true;
}

}  // namespace

std::string InUseGuard::if_open(const std::string& database, std::optional<pid_t> truncating) const {
  const auto node = p_.nodes.node_at(database);
  if (!node || node->kind != FileKind::database || !fence_.has_connections(node)) return "";
  if (!truncating || fence_.has_connections_to(database + "-wal")) return database;
  std::vector<OpenFile> readers = p_.handles.of_node(node->id);
  std::erase_if(readers, [](const OpenFile& file) { return file.own || file.write_only; });
  const bool is_only_the_caller = readers.size() == 1 && readers.front().thread_id == *truncating;
  return is_only_the_caller ? "" : database;
}

std::string InUseGuard::open_owner_of(const std::string& path) const {
  const auto side = side_file(path);
  return side && is_database_file(side->kind) ? if_open(std::string(side->base)) : "";
}

std::string InUseGuard::open_below(const std::string& directory) const {
  CHECK(!directory.empty());  // the root cannot be renamed
  for (const OpenFile& file : p_.handles.list()) {
    const auto node = p_.nodes.find(file.node);
    if (!node || !node->linked || !node->names->path.starts_with(directory + "/")) continue;
    if (std::string database = if_open(node->names->path); !database.empty()) return database;
  }
  return "";
}

void InUseGuard::await_close(Request request, std::string action, Obstacle obstacle,
                             std::function<void(Request)> retry) {
  const auto parked = std::make_shared<Request>(std::move(request));
  dispatcher_.post(
      [this, parked, what = std::move(action), find = std::move(obstacle), again = std::move(retry)] {
        std::string database;
        if (becomes_false([&] { return !(database = find()).empty(); })) return again(std::move(*parked));
        if (MutexLock lock(mutex_); refusals_.admits(what))
          LOG_WARN(
              "refused {0}, because a program has {1} open and could corrupt it. Stop that program first. To "
              "replace an open database, use `sluice import --replace`",
              what, database);
        parked->error(EBUSY);
      },
      &pool_);
}

bool InUseGuard::may_be_in_use(FileKind kind, const std::string& path) const {
  return is_side_file(kind) && fence_.has_connections_to(path) && !open_owner_of(path).empty();
}

// SQLite removes both files under the EXCLUSIVE lock. A connection with locking_mode=EXCLUSIVE holds that
// lock all the time, but it closes its WAL before it removes it.
bool InUseGuard::is_in_use(FileKind kind, const std::string& path) {
  if (!may_be_in_use(kind, path)) return false;
  if (fence_.lacks_exclusive_lock(std::string(database_of(kind, path)))) return true;
  return kind == FileKind::wal && !becomes_false([&] { return may_be_in_use(kind, path); });
}

}  // namespace sluice::fuse
