// Stops the I/O that bypasses the node: passthrough writes to a -wal, and accesses to a mapped -shm
// (docs/internals/identity.md).
#pragma once

#include <fcntl.h>

#include <atomic>
#include <functional>
#include <optional>
#include <string>

#include "fuse/ops/parts.h"

namespace sluice::fuse {

/// Thread-safe. The kernel can make this work wait for a request, so it runs on separate threads, and the
/// caller, which may be a handler, waits for a limited time.
class NodeRevoker {
 public:
  explicit NodeRevoker(const OperationParts& parts) : p_(parts) {}
  ~NodeRevoker();

  /// Call before the first request.
  void set_mountpoint(std::string mountpoint) { mountpoint_ = std::move(mountpoint); }
  /// Makes the kernel fail all I/O on the open descriptors of a stale node. `path` is the kernel's name for
  /// it.
  void revoke(InodeId node, const std::string& path);
  /// True if a client holds RESERVED or a stronger lock on the database `path`, which a client must have
  /// open.
  bool has_writer(const std::string& path) { return find_lock(path, F_RDLCK, 0, 0) == F_WRLCK; }
  /// Returns the type of a lock on `path` that conflicts with `type`, or F_UNLCK, as F_OFD_GETLK does.
  /// `length` 0 reaches to the end of the file. Returns nullopt if the test fails or takes too long.
  std::optional<int> find_lock(const std::string& path, short type, off_t offset, off_t length);
  /// Answers a GETATTR if revoke() is waiting for it. Returns false otherwise.
  bool answer_getattr(Request& request, InodeId node);
  /// Poisons a stale -shm, so that no transaction can begin, and keeps it poisoned until it is closed.
  void poison(const NodeView& index) EXCLUDES(mutex_);

 private:
  bool run_in_time(std::function<void()> task);
  void run_and_wait(const std::string& path, std::function<void()> task);
  void write_poison(const NodeView& index);
  void sweep() EXCLUDES(mutex_);

  enum class Sweep { idle, running, stopped };

  const OperationParts& p_;
  std::string mountpoint_;
  std::atomic<std::uint64_t> revoking_{0};  ///< an InodeId
  Mutex mutex_{"NodeRevoker"};
  CondVar stopped_;
  Sweep sweep_ GUARDED_BY(mutex_) = Sweep::idle;
  ThreadPool tasks_{"revoke", 1};
  ThreadPool sweeper_{"revoke-sweep", 1};
};

}  // namespace sluice::fuse
