#include "fuse/ops/in_use_guard.h"

#include <algorithm>
#include <thread>

#include "base/check.h"
#include "fuse/files/kind.h"

namespace sluice::fuse {
namespace {

/// Long enough for a late RELEASE, and for the primary to close a database one second after a replica's
/// commit.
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

std::string InUseGuard::database_if_in_use(const std::string& database, std::optional<pid_t> emptying) const {
  const auto node = p_.nodes.node_at(database);
  if (!node || node->kind != FileKind::database || !fence_.has_connections(node)) return "";
  if (!emptying || fence_.has_connections_to(database + "-wal") ||
      fence_.has_connections_to(database + "-journal"))
    return database;
  const auto is_other_program = [&](const OpenFile& file) {
    return !file.own && !file.write_only && !are_in_one_process(*emptying, file.thread_id);
  };
  return std::ranges::any_of(p_.handles.of_node(node->id), is_other_program) ? database : "";
}

std::string InUseGuard::owner_if_in_use(const std::string& path) const {
  const auto side = side_file(path);
  return side && is_database_file(side->kind) ? database_if_in_use(std::string(side->base)) : "";
}

void InUseGuard::await_close(Request request, std::string action, Obstacle obstacle,
                             std::function<void(Request)> retry, std::function<void()> on_refusal) {
  const auto parked = std::make_shared<Request>(std::move(request));
  dispatcher_.post(
      [this, parked, what = std::move(action), find = std::move(obstacle), again = std::move(retry),
       refused = std::move(on_refusal)] {
        std::string database;
        if (becomes_false([&] { return !(database = find()).empty(); })) return again(std::move(*parked));
        if (MutexLock lock(mutex_); refusals_.admits(what))
          LOG_WARN(
              "refused {}, because a program has {} open. To replace a database, use `sluice db import "
              "--replace`. "
              "To shrink its WAL, use `PRAGMA wal_checkpoint(TRUNCATE)`",
              what, database);
        if (refused) refused();
        parked->error(EBUSY);
      },
      &pool_);
}

bool InUseGuard::may_be_in_use(FileKind kind, const std::string& path) const {
  return is_side_file(kind) && fence_.has_connections_to(path) && !owner_if_in_use(path).empty();
}

// SQLite removes both files under the EXCLUSIVE lock. A connection with locking_mode=EXCLUSIVE holds that
// lock all the time, but it closes its WAL before it removes it.
bool InUseGuard::is_in_use(FileKind kind, const std::string& path) {
  if (!may_be_in_use(kind, path)) return false;
  if (fence_.lacks_exclusive_lock(std::string(database_of(kind, path)))) return true;
  return kind == FileKind::wal && !becomes_false([&] { return may_be_in_use(kind, path); });
}

// This depends only on the WAL, so it also holds when an unlink is repeated after an error or a crash. The
// node itself removes a WAL only after its own checkpoint.
bool InUseGuard::lacks_checkpoint(FileKind kind, const std::string& path, pid_t thread) const {
  if (kind != FileKind::wal) return false;
  const std::string_view database = database_of(kind, path);
  return !fence_.has_connections_to(database) &&
         ObserverSwitch::Use(p_.observers)->side_files().owes_checkpoint(database) &&
         !OwnThreads::is_in_this_process(thread);
}

bool InUseGuard::concerns_unlink(FileKind kind, const std::string& path, pid_t thread) const {
  return may_be_in_use(kind, path) || lacks_checkpoint(kind, path, thread);
}

// The UNLINK keeps the directory locked, so no client can connect before the checkpoint has ended.
int InUseGuard::before_unlink(FileKind kind, const std::string& path, pid_t thread) {
  const std::string database(database_of(kind, path));
  fence_.await_resumption();  // the previous process may have died in the fence below
  if (const int err = is_in_use(kind, path) ? fence_.disconnect(database) : 0) return err;
  if (!lacks_checkpoint(kind, path, thread)) return 0;
  becomes_false([&] { return fence_.has_connections_to(path); });
  return ObserverSwitch::Use(p_.observers)->side_files().checkpoint(database);
}

}  // namespace sluice::fuse
