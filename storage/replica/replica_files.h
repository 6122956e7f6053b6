#pragma once

#include <atomic>
#include <memory>

#include "storage/recovery/role_change_locks.h"
#include "storage/replica/open_databases.h"
#include "storage/replica/replica.h"
#include "storage/replica/replica_health.h"
#include "storage/tree/placement.h"
#include "storage/wal/frame_map.h"
#include "storage/wal/wal_index_process.h"
#include "storage/wal/wal_writer.h"

namespace sluice::storage {

/// How long a replica waits for one of SQLite's locks.
inline constexpr int kReplicaLockWaitMs = 5000;

/// Shared by the databases of one replica. A stopped database may outlive it, and no longer uses it.
struct ReplicaContext {
  Store& store;
  MountAccess& access;
  ThreadPool& pool;
  ReplicaOptions options;
  WalIndexProcess* wal_index_process;  ///< nullptr with passthrough
  RoleChangeLocks* held;               ///< see Replica::open(); nullptr unless the node was just demoted
  std::shared_ptr<OpenDatabases> open_databases;
  std::function<void(const std::string& name)> changed;  ///< schedules the idle checkpoint
  /// Schedules it soon, because readers have kept a private WAL from being backfilled.
  std::function<void(const std::string& name)> blocked = [](const std::string&) {};

  Placement placement() const { return {store, &access}; }
  WalWriterOptions writer_options(bool holds_locks) const {
    return {holds_locks, kReplicaLockWaitMs, options.lend_write_lock};
  }
  /// False if clients can open databases for writing: only the replica's locks stop their commits.
  bool allows_idle() const { return !options.hold_write_locks; }
};

struct OpenFiles {
  explicit OpenFiles(std::unique_ptr<LiveFiles> opened) : files(std::move(opened)) {}
  std::unique_ptr<LiveFiles> files;
  std::unique_ptr<LiveIndex> index;
  FrameMap frames;                    ///< used under the commit lock
  std::unique_ptr<WalWriter> writer;  ///< destroyed first, because it releases a lock on `files`
};

/// Opens, closes and reads the SQLite files of one replica database. Opening and closing happen under the
/// apply, checkpoint and commit mutexes (replica_database.h), so any one of them is enough to use the files.
class ReplicaFiles final : public PageSource {
 public:
  enum class State {
    closed,
    open,
    idle,     ///< closed to save descriptors; the database file is complete, the WAL and wal-index are empty
    blocked,  ///< open, but a replacement is unfinished: all wal-index locks are held and readers get BUSY
  };
  static bool can_transition(State from, State to);

  ReplicaFiles(ReplicaContext& context, Database& database, ReplicaHealth& health)
      : context_(context), database_(database), health_(health) {}
  ~ReplicaFiles() override { open_databases_->remove(this); }

  ReplicaContext& context() const { return context_; }
  Database& database() const { return database_; }
  ReplicaHealth& health() const { return health_; }
  Mutex& checkpoint_mutex() LOCK_RETURNED(checkpoint_mutex_) { return checkpoint_mutex_; }

  bool is_open() const { return open_ != nullptr; }
  bool accepts_appends() const { return state_ == State::open; }
  bool idle() const { return state_ == State::idle; }
  bool blocked() const { return state_ == State::blocked; }
  /// True if the WAL is private: clients use the database in rollback mode (decision 0029). Thread-safe.
  bool has_private_wal() const { return has_private_wal_; }
  /// See ReplicaDatabase::logged().
  Pos logged() const { return health_.failed() ? Pos{} : database_.pos(); }
  // These three require is_open().
  LiveFiles& live() const { return *open_->files; }
  LiveIndex& index() const { return *open_->index; }
  WalWriter& writer() const { return *open_->writer; }

  /// Opens a database file that is complete at the logged position.
  Result<void> open();
  /// The same, if the caller already holds SHARED or EXCLUSIVE on `files`. It calls LiveFiles::downgrade()
  /// afterwards.
  Result<void> attach(std::unique_ptr<LiveFiles> files);
  /// Like attach(), but with a private WAL in any journal mode, and without a need for locks.
  Result<void> attach_privately(std::unique_ptr<LiveFiles> files);
  /// Starts to serve `files` in the state open or blocked. May make another database idle.
  void activate(std::unique_ptr<OpenFiles> files, State state);
  void start_idle();
  Result<void> reopen_if_idle();
  void close();
  /// Gives up the files with their locks still held. The caller holds the checkpoint mutex.
  std::unique_ptr<LiveFiles> release(State next);
  /// Makes the locks on `files` survive a hot restart. Call it once every permanent lock is held.
  void persist_locks(LiveFiles& files, const WalWriter& wal_writer);
  /// Takes WRITE and CKPT and keeps them until the files are closed. Errc::busy after `wait_ms`.
  Result<void> hold_write_locks(int wait_ms = kReplicaLockWaitMs);

  /// WalWriter::begin(). Fails the database if another process has written to the WAL.
  Result<void> begin_append(bool adopt);
  /// The caller holds the checkpoint mutex.
  void set_blocked(bool block) { transition(block ? State::blocked : State::open); }
  /// While set, the files lag behind the log and reads return Errc::busy. The caller holds the commit lock.
  void set_replacing(bool replacing) { replacing_ = replacing; }

  Result<void> read_page(Pgno pgno, ByteSpan out) override;
  Result<void> lock_and_read_page(Pgno pgno, ByteSpan out);

 private:
  void transition(State to);
  Result<void> attach_writer(std::unique_ptr<LiveFiles> files);
  Result<void> read_while_idle(Pgno pgno, ByteSpan out);

  ReplicaContext& context_;
  Database& database_;
  ReplicaHealth& health_;
  const std::string& name_ = database_.name();
  const std::shared_ptr<OpenDatabases> open_databases_ = context_.open_databases;
  Mutex checkpoint_mutex_{"ReplicaFiles.checkpoint"};
  std::atomic<State> state_{State::closed};
  std::atomic<bool> has_private_wal_{false};
  std::unique_ptr<OpenFiles> open_;
  // Guarded by the commit lock.
  std::unique_ptr<File> idle_file_;  ///< for page reads while idle
  bool replacing_ = false;
};

}  // namespace sluice::storage
