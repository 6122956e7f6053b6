// The mount: FUSE session, worker threads, inode table, passthrough, cache invalidation, and the node's own
// access (MountAccess). See docs/internals/architecture.md for passthrough and locking.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>

#include "base/clock.h"
#include "base/descriptor_store.h"
#include "base/errors.h"
#include "base/fd.h"
#include "base/latency_histogram.h"
#include "base/thread_pool.h"
#include "fuse/history_source.h"
#include "fuse/io_path.h"
#include "fuse/observer.h"
#include "fuse/pending_source.h"
#include "storage/mount_access.h"

namespace sluice::storage {
class Store;
}

namespace sluice::fuse {

struct MountOptions {
  std::string mountpoint;  ///< existing, empty directory
  std::string backing_dir;
  std::string source = "sluice";  ///< for the table of mounts; only root can choose it
  bool allow_other = false;
  bool immutable_mount_point = false;  ///< see CoveredDirectory::protect()
  IoPath io = IoPath::native;
  /// True if writers must stop when a lease ends (I6). Only an immutable WAL stops passthrough writes, so
  /// IoPath::automatic then also needs immutable files to choose the native path.
  bool lease_can_end = false;
  unsigned threads = 16;  ///< maximum number of FUSE workers
  /// Keeps the connection and its state across a hot restart; start() resumes any that it finds there. If
  /// nullptr, the mount ends with the process.
  DescriptorStore* descriptors = nullptr;
  /// Called after a hot restart, just before serving requests from the clients that stayed connected.
  std::function<Result<void>(storage::MountAccess&)> before_serving;
  /// The time since which no other process has served `backing_dir`.
  MonotonicTime alone_since{};
  /// Disables the page cache for -wal files without passthrough. Needed if the node can alternate between
  /// writing WALs directly (as a replica) and through the mount (as a primary with quorum commits).
  bool direct_wal = false;
  /// Makes the node serve POSIX locks instead of the kernel, so that Observer::lock_arbiter() can delay them.
  /// Together with `direct_wal`, it disables passthrough for -wal files.
  bool serves_locks = false;
  /// With `serves_locks`: how long a write waits for a role change, an upgrade or a primary (decision 0028).
  Duration write_wait{};
  bool hold_back_writers = false;  ///< initial state of Mount::hold_back_writers()
  /// With hot restart, holds files unlinked while open. Must be on the same file system as `backing_dir`.
  std::string hidden_dir;
  /// Receives the WALs and journals of replaced databases. Failing that, they are renamed in place.
  std::string lost_found_dir{};
  /// Provides the directory kHistoryName, and outlives the mount. May be nullptr.
  HistorySource* history = nullptr;
  PendingSource* pending = nullptr;  ///< outlives the mount; may be nullptr
  /// While it is true, only the node and its helpers can open or change anything. Outlives the mount, and may
  /// be nullptr.
  const std::atomic<bool>* keeps_clients_out = nullptr;
  /// Has the table of the ordinary files, and outlives the mount. With nullptr, they are all local.
  storage::Store* store = nullptr;
  /// Called when a watcher of `path` needs an inotify event (MountAccess::touch()). Must not block.
  std::function<void(const std::string& path)> on_file_changed{};
};

/// The supervisor's view of the hot restart state: the serving process's heartbeat and crash flag.
class MountHeartbeat {
 public:
  /// Maps the state stored as kHotRestartStateName.
  static Result<MountHeartbeat> open(int state_fd);
  /// Increases while the process is serving requests.
  std::uint64_t beats() const;
  /// Tells the next process that this one crashed or hung, possibly because of a request in flight.
  void mark_crashed();

 private:
  explicit MountHeartbeat(Mapping memory) : memory_(std::move(memory)) {}
  Mapping memory_;
};

/// Names of the FUSE connection and its state in MountOptions::descriptors.
inline constexpr const char* kConnectionName = "fuse";
inline constexpr const char* kHotRestartStateName = "hot-restart-state";

/// Thread-safe.
class Mount {
 public:
  /// Mounts and starts serving. Errc::unsupported: no /dev/fuse, no CAP_SYS_ADMIN, no passthrough for
  /// IoPath::native (the message gives cause and remedy); Errc::invalid_argument: mount point missing, not
  /// empty, inside the data directory, already a mount. `observer` and `virtual_files` must outlive the
  /// Mount. `pool` runs parked operations.
  static Result<std::unique_ptr<Mount>> start(const MountOptions& options, Observer& observer,
                                              VirtualFiles& virtual_files, ThreadPool& pool);
  virtual ~Mount() = default;

  /// True if start() will resume a previous process's mount.
  static bool is_hot_restart(const DescriptorStore* descriptors);
  /// Returns Errc::unsupported, with the reason, if this program cannot resume the state in `state_fd`.
  static Result<void> check_hot_restart(int state_fd);
  /// Detaches a dead node's mount, which holds backing files open. Call before searching for orphans; start()
  /// also calls it.
  static Result<void> clear_mount_point(const std::string& mountpoint);

  virtual storage::MountAccess& access() = 0;
  /// Never returns IoPath::automatic.
  virtual IoPath io_path() const = 0;

  /// Unmounts. If clients have files open, logs them and waits up to `wait_ms`, then detaches the mount
  /// (MNT_DETACH) and aborts the connection, which fails their further requests. Idempotent.
  virtual Result<void> stop(int wait_ms) = 0;
  /// Opens the file through which another process can abort the connection (see ConnectionWatch).
  virtual Result<UniqueFd> open_abort_file() const = 0;
  /// Advances the heartbeat (MountHeartbeat) unless requests are pending and none was read since the last
  /// call. Call about once a second, from one thread.
  virtual void beat() = 0;
  /// Sets a callback that runs once, on a mount thread, if the session ends without stop().
  virtual void on_session_end(std::function<void()> callback) = 0;

  /// Directs new operations to `next` and notifies it of the open files. Returns once the old observer is
  /// unused. Calls must not overlap or come from a mount or pool thread.
  virtual void exchange_observer(Observer& next) = 0;
  /// While `hold` is true, opening a database for writing fails with EINTR, which SQLite retries. With
  /// MountOptions::serves_locks, new write transactions wait too. Returns when the opens already in progress
  /// have finished, or at the deadline.
  virtual void hold_back_writers(bool hold, MonotonicTime deadline = MonotonicTime::max()) = 0;
  /// Makes new write transactions wait, and blocks until the running ones have ended or `is_late` returns
  /// true. Those may still open and write further databases. Ends in the state of hold_back_writers(true).
  /// Without MountOptions::serves_locks, the mount sees no transactions and does not block.
  virtual void drain_transactions(FunctionRef<bool()> is_late) = 0;
  /// Prepares a hot restart: new write transactions and forwarded changes of names wait for the next process.
  /// Blocks until the running ones have ended, and returns false if some have not by `deadline`. Has no
  /// effect without MountOptions::serves_locks.
  virtual bool finish_writes(MonotonicTime deadline) = 0;
  /// Counts the clients' write transactions that have ended, each before its COMMIT or ROLLBACK returns.
  /// Always 0 without MountOptions::serves_locks. Does not block.
  virtual std::uint64_t ended_writes() const = 0;
  /// Counts the changes that the mount has refused, as a replica does.
  virtual std::uint64_t refused_writes() const = 0;
  /// Returns the databases whose main file or side files clients have open.
  virtual std::set<std::string> databases_in_use() const = 0;
  /// With false, no -wal begins to use passthrough. One that uses it continues until its last close.
  /// Returns after the opens that have already chosen their path.
  virtual void allow_wal_passthrough(bool allow) = 0;
  /// Returns the databases whose -wal is open with passthrough. Their commits cannot wait for a quorum.
  virtual std::set<std::string> passthrough_wals() const = 0;

  /// Drops the kernel's cache of .primary, .lag or X-pos after its content changed.
  virtual void invalidate_virtual(const std::string& path) = 0;
  /// See KindChanges::adopt_open_copies().
  virtual void adopt_open_copies() = 0;
  /// Blocks until the kernel has dropped all that was invalidated before the call. That can last as long as a
  /// client's request locks a directory. Must not be called from a mount or pool thread.
  virtual void await_invalidations() = 0;

  /// FUSE requests served since start, by opcode name (for metrics, tests and the benchmark).
  virtual std::map<std::string, std::uint64_t> request_counts() const = 0;
  /// See Session::request_latency().
  virtual LatencyCounts request_latency() const = 0;
};

}  // namespace sluice::fuse
