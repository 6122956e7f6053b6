// Refuses the operations that SQLite calls unsafe while a database is open (docs/internals/identity.md, and
// https://www.sqlite.org/howtocorrupt.html): overwriting or truncating its files, and moving or replacing its
// side files.
#pragma once

#include <functional>

#include "base/log.h"
#include "base/log_limiter.h"
#include "fuse/ops/connection_fence.h"
#include "fuse/ops/dispatcher.h"

namespace sluice::fuse {

/// Thread-safe. Paths are relative to the mount.
///
/// The kernel reports a close only some time after close(2) has returned. A request for a database that seems
/// to be open therefore waits briefly on a pool, before it is refused.
class InUseGuard {
 public:
  /// Returns the name of an open database that the operation would endanger, or "". Must not block.
  using Obstacle = std::function<std::string()>;

  InUseGuard(const OperationParts& parts, Dispatcher& dispatcher, ConnectionFence& fence)
      : p_(parts), dispatcher_(dispatcher), fence_(fence) {}

  /// `database` if it is open, and otherwise "". `emptying` is a thread that truncates the file to nothing.
  /// The idle rollback-mode connections of its own process do not count, because Laravel and Prisma reset a
  /// database in that way.
  std::string database_if_in_use(const std::string& database,
                                 std::optional<pid_t> emptying = std::nullopt) const;
  /// The same for the database that `path` would be a side file of.
  std::string owner_if_in_use(const std::string& path) const;

  /// Calls `retry` on a pool once there is no obstacle. If the obstacle remains, answers EBUSY, and logs
  /// that `action` was refused. `on_refusal` runs before that answer.
  void await_close(Request request, std::string action, Obstacle obstacle, std::function<void(Request)> retry,
                   std::function<void()> on_refusal = {});

  /// False if before_unlink() is certain to have nothing to do. Does not block.
  bool concerns_unlink(FileKind kind, const std::string& path, pid_t thread) const;
  /// Call before a client unlinks a -wal or -shm. That cannot be refused, because `rm -r` may reach the file
  /// before its database. Unless the client is SQLite itself, this fences the connections, and copies the
  /// commits of the WAL into the database. Returns 0 or an errno. Waits for requests to the mount, so only
  /// pool() may call it.
  int before_unlink(FileKind kind, const std::string& path, pid_t thread);
  ThreadPool& pool() { return pool_; }

 private:
  bool may_be_in_use(FileKind kind, const std::string& path) const;
  bool is_in_use(FileKind kind, const std::string& path);
  bool lacks_checkpoint(FileKind kind, const std::string& path, pid_t thread) const;

  const OperationParts& p_;
  Dispatcher& dispatcher_;
  ConnectionFence& fence_;
  Mutex mutex_{"InUseGuard"};
  LogLimiter refusals_ GUARDED_BY(mutex_);
  /// Not the disk pool, whose threads can wait for the directory that such a request has locked.
  ThreadPool pool_{"in-use", 64};
};

}  // namespace sluice::fuse
