// flock(2), and the POSIX locks on ordinary files, on a mount that serves locks (decision 0046).
//
// This node's table decides between its own clients, and the primary's between the nodes. A file that is not
// replicated as an ordinary one needs only the first.
#pragma once

#include <list>
#include <map>

#include "fuse/ops/file_publisher.h"
#include "fuse/ops/lock_ops.h"

namespace sluice::fuse {

/// Thread-safe. The functions queue the request, and a thread for its file answers it.
class FileLockOps {
 public:
  enum class Call { fcntl, flock, fcntl_test };

  FileLockOps(const OperationParts& parts, OpenNodes& open_nodes, FilePublisher& publisher)
      : p_(parts), open_nodes_(open_nodes), publisher_(publisher) {}

  /// Keeps the locks in `store` across a hot restart, and adopts those of the previous process. Call it
  /// before the first lock request.
  void persist_in(DescriptorStore& store) EXCLUDES(mutex_);
  /// Returns false, and leaves `request`, if the POSIX lock is one for LockOps.
  bool try_handle(Request& request, const LockRequest& wanted, Call call) EXCLUDES(mutex_);
  /// Releases the locks that were taken through `handle`.
  void handle_released(InodeId node, HandleId handle) EXCLUDES(mutex_);
  /// Fails the waiting requests.
  void stop() EXCLUDES(mutex_);

 private:
  struct Held {
    storage::FileLock lock;
    InodeId node;
    HandleId handle;
    bool is_replicated = false;
    std::uint64_t session =
        0;  ///< the LockArbiter::lock_session() in which the primary has granted or confirmed it
    bool is_outdated = false;  ///< the primary may have other ranges
  };
  struct Pending {
    std::optional<Request> request;
    LockRequest wanted;
    Call call{};
    bool is_replicated = false;
    MonotonicTime began = monotonic_now();
  };
  struct File {
    std::vector<Held> held;
    std::list<Pending> pending;  ///< in order of arrival
  };

  void enqueue(std::uint64_t file, Pending pending) EXCLUDES(mutex_);
  void serve(std::uint64_t file) EXCLUDES(mutex_);
  int apply_request(std::uint64_t file, const Pending& pending) EXCLUDES(mutex_);
  int acquire(Held wanted, Held before, storage::LockPurpose purpose) EXCLUDES(mutex_);
  int release(Held held, storage::ByteRange bytes) EXCLUDES(mutex_);
  bool has_other_id(const Held& held) EXCLUDES(mutex_);
  void publish_writes(const Held& held);
  bool bring_open_files_up_to_date();
  bool should_retry(const Pending& pending, int err) const;
  void sync_with_primary(std::uint64_t file) EXCLUDES(mutex_);
  void discard(LockArbiter& arbiter, const Held& held);
  std::vector<Held> held_on(std::uint64_t file) EXCLUDES(mutex_);
  void remember(const Held& held) EXCLUDES(mutex_);
  void forget(const Held& held) EXCLUDES(mutex_);
  void table_changed(const Held& held) REQUIRES(mutex_);

  const OperationParts& p_;
  OpenNodes& open_nodes_;
  FilePublisher& publisher_;
  Mutex mutex_{"FileLockOps"};
  bool is_stopped_ GUARDED_BY(mutex_) = false;
  std::map<std::uint64_t, File> files_ GUARDED_BY(mutex_);  ///< by FileLock::file
  UniqueFd saved_ GUARDED_BY(mutex_);                       ///< a copy of all Held, for the next process
  Scheduler threads_{"file-lock", 16, [this](const std::string& file) { serve(std::stoull(file)); }};
};

}  // namespace sluice::fuse
