// The replica's storage: logs change sets and snapshots and applies them while clients read (I4, I5).
// Independent of the transport, which is in replication/.
#pragma once

#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/latency_histogram.h"
#include "base/thread_pool.h"
#include "storage/divergence/history.h"
#include "storage/mount_access.h"
#include "storage/replica/locked_databases.h"
#include "storage/snapshot/snapshot.h"
#include "storage/store.h"
#include "storage/types/partial_change_set.h"
#include "storage/wal/wal_index_process.h"

namespace sluice::storage {

struct ManifestUpdate;
class RoleChangeLocks;

/// Learns of the progress of a replica's databases. Thread-safe.
class ReplicaListener {
 public:
  /// A listener that ignores everything.
  static ReplicaListener& none();
  virtual ~ReplicaListener() = default;
  /// Readers of `name` can see a new position. Must not block.
  virtual void on_applied(const std::string& /*name*/) {}
  /// A change has been logged ahead of the files or applied later, or the commit of a local client has been
  /// received in part or abandoned. Must not block.
  virtual void on_progress(const std::string& /*name*/) {}
  /// True if a client holds EXCLUSIVE on `name`, and waits for its own commit, which leads to `pos`. No
  /// client reads the file then until ForwardingDatabase::end_journal_transaction() has returned. Must not
  /// block.
  virtual bool awaits_commit(const std::string& /*name*/, const Pos& /*pos*/) { return false; }
};

struct ReplicaOptions {
  std::uint32_t checkpoint_frames = 1000;  ///< backfill after this many new WAL frames
  std::uint32_t max_wal_frames = 100'000;  ///< over this, warn with the pid of the reader that pins the WAL
  int idle_checkpoint_ms = 1000;           ///< backfill this long after the last change
  int exclusive_wait_ms = 5000;            ///< how long a change of page size waits to fence readers
  /// Set after a hot restart: clients of the previous process are still reading.
  bool resume = false;
  bool hold_write_locks = false;      ///< replica-writes: wait — clients may open read-write and get BUSY
  bool lend_write_lock = false;       ///< with hold_write_locks; see WalWriterOptions
  LockedDatabases* locked = nullptr;  ///< receives the names of the locked databases; outlives the replica
  /// Starts a process that runs serve_wal_index_process() and has no /dev/fuse open. Needed where -shm is not
  /// passthrough.
  std::function<Result<HelperProcess>()> start_wal_index_process;
  /// Replicas serve a database in rollback mode through a WAL. Its readers would keep the new primary from
  /// switching it back, so a promotion fences them.
  bool restores_rollback_mode = false;
  bool start_idle = false;  ///< databases that need nothing stay closed until they change
  /// Databases beyond this number become idle. Ignored with hold_write_locks, which keeps all of them open.
  std::size_t max_open = 256;
  ReplicaListener* listener = &ReplicaListener::none();  ///< outlives the replica
  /// Optional. Observes each append of a received change set to a WAL. Outlives the replica.
  LatencyHistogram* apply_latency = nullptr;
};

/// One database on a replica. Methods block on the disk. The caller serializes them, except for sync() and
/// the positions.
class ReplicaDatabase {
 public:
  virtual ~ReplicaDatabase() = default;
  virtual const std::string& name() const = 0;
  /// The position of the log, and the position that readers see. logged() is Pos{} while the content is
  /// unusable; a snapshot, or the history from TXID 1, repairs that.
  virtual Pos logged() const = 0;
  virtual Pos applied() const = 0;
  /// True while a reader keeps the content from before a snapshot in place. applied() may then belong to
  /// another history.
  virtual bool is_behind_snapshot() const { return false; }
  virtual Epoch epoch() const = 0;
  /// 0 if the database is deleted.
  virtual DatabaseId identity() const { return {}; }

  /// Names the primary of the following changes. By default each is fenced by its own epoch.
  virtual void follow(const History& history) = 0;

  /// I4. Errc::position if `pre` is not logged() or readers would go back in time. Errc::stale_epoch if a
  /// later epoch has been promised; this is checked again when the change set is logged.
  virtual Result<void> begin_change_set(const ChangeSetHeader& head) = 0;
  /// The change set that was begun, and neither finished nor aborted. It outlasts the connection. Any other
  /// change set, a summary, a rename and a promotion discard it.
  virtual PartialChangeSet partial_change_set() = 0;
  /// Like begin_change_set(), but keeps the first `offset` bytes of the partial change set.
  /// Errc::unavailable, which discards it, if it has another header or fewer bytes.
  virtual Result<void> resume_change_set(const ChangeSetHeader& head, std::uint64_t offset) = 0;
  virtual Result<void> change_set_bytes(ByteView bytes) = 0;
  /// Verifies, logs and applies the change set. After Errc::corrupt or Errc::position, resynchronize. After
  /// any other error (Errc::busy if a client keeps a write lock, a full disk), retry later. An error
  /// changes nothing unless logged() has become Pos{}.
  virtual Result<void> finish_change_set() = 0;
  virtual void abort_change_set() = 0;

  /// Returns the LTX image for the delta of the next change set (storage/ltx/delta.h), and changes nothing.
  /// Errc::position if `head.pre` is not logged(); Errc::corrupt if the delta is malformed.
  virtual Result<Bytes> expand_delta(const ChangeSetHeader& /*head*/, ByteView /*delta*/) {
    return make_error(Errc::corrupt, name() + " takes no deltas");
  }
  /// Keeps the delta of a change set that has been applied, for the replicas of this replica.
  virtual void keep_delta(const ChangeSetHeader& /*head*/, ByteView /*delta*/) {}

  /// If this database has no content, the next prepare_summary() first copies the pages of the local database
  /// `source`, up to the first error. They then count as an interrupted snapshot.
  virtual void seed_snapshot(const std::string& /*source*/) {}
  /// The bytes that prepare_summary() has copied from the source since the last call.
  virtual std::uint64_t take_seeded_bytes() { return 0; }
  /// Summarizes the local content and any interrupted snapshot, so that the primary can send only the pages
  /// that differ. Works for a few milliseconds; call it until it returns true. A change set or the end of a
  /// snapshot discards the progress.
  virtual Result<bool> prepare_summary(PageSummary& summary) = 0;
  /// The summary's page digests from page `first` on; 0 for a missing or damaged page.
  virtual Result<void> summary_page_sums(Pgno first, std::span<std::uint64_t> out) = 0;

  /// Pages may arrive in any order, and the last version wins. Missing pages come from an interrupted
  /// snapshot, or else from the database. finish_snapshot() verifies the checksum, saves diverged
  /// transactions (I8) and, if the page size is unchanged, applies the difference as one transaction.
  /// Errc::corrupt, Errc::stale_epoch and Errc::busy (a client keeps a write lock) change nothing.
  virtual Result<void> begin_snapshot(std::uint32_t page_size, std::uint32_t pages) = 0;
  virtual Result<void> snapshot_page(Pgno pgno, ByteView content) = 0;
  virtual Result<void> finish_snapshot(const DatabaseState& end) = 0;
  /// Keeps the received pages for the next summary.
  virtual void abort_snapshot() = 0;

  /// Leaves these pages out of the next summary, so that the primary sends them. If `pages` is empty, the
  /// next summary reads every page to find the damage.
  virtual void mark_damaged(std::span<const Pgno> pages) = 0;
  /// The number of damaged pages that no snapshot has replaced yet.
  virtual std::size_t damaged() = 0;

  /// I5: syncs the log, and returns the TXID that may be acknowledged as durable.
  virtual Result<Txid> sync() = 0;
};

/// What a promotion does about a database that needs a snapshot; see Store::withhold().
enum class Incomplete { refuse, withhold };

/// All databases of a replica. Thread-safe.
class Replica {
 public:
  /// Replays each log into its database file before the mount starts, and records the role. Quarantines the
  /// databases if the last role was primary. A database that does not match its log will request a snapshot.
  /// Errc::no_space on a full disk, unless `may_lack_space` leaves that case to open().
  static Result<void> recover(Store& store, bool may_lack_space = false);
  /// Opens every database, recovering it if necessary. Quarantines those with a damaged log. `pool` runs
  /// checkpoints. After a demotion, it adopts the files in `held`, which must outlive the replica.
  static Result<std::unique_ptr<Replica>> open(Store& store, MountAccess& access, ThreadPool& pool,
                                               const ReplicaOptions& options,
                                               RoleChangeLocks* held = nullptr);
  /// Finds the databases whose write locks survived a hot restart. Call it before the mount serves.
  static void find_inherited_locks(const Store& store, MountAccess& access, LockedDatabases& locked);
  virtual ~Replica() = default;
  virtual Result<std::shared_ptr<ReplicaDatabase>> database(const std::string& name) = 0;
  virtual std::vector<std::shared_ptr<ReplicaDatabase>> list() const = 0;
  /// Returns nullptr unless the database is open already. Does not block.
  virtual std::shared_ptr<ReplicaDatabase> find_open(const std::string& /*name*/) const { return nullptr; }
  /// Moves a database that the primary lacks to DATA/lost+found. Errc::stale_epoch if that primary is stale.
  virtual Result<void> discard(const std::string& name, const History& history) = 0;
  /// Performs the rename in the manifest that leads to the database `name` at `pos`, without any pages from
  /// the primary. Call follow() on that database first. Errc::position if the manifest has no such rename, or
  /// if its source is not at its last position. Other errors are those of finish_snapshot().
  virtual Result<void> rename(const std::string& /*name*/, const Pos& /*pos*/) {
    return make_error(Errc::position, "this replica keeps no manifest");
  }
  /// Applies an update from the primary of an epoch, without saving the manifest. Errc::stale_epoch. A file
  /// that cannot be stored is reported to the FileTable instead.
  virtual Result<void> apply_manifest(const ManifestUpdate&, Epoch) {
    return make_error(Errc::unsupported, "this replica keeps no manifest");
  }
  /// Grows while apply_manifest() works. Does not block.
  virtual std::uint64_t manifest_steps() const { return 0; }
  /// Makes the applied metadata durable. Errc::no_space while the disk is too full for some of it.
  virtual Result<void> sync_manifest() { return {}; }
  /// True while a directory or link of the manifest waits for space. sync_manifest() tries it again.
  virtual bool lacks_space_for_names() const { return false; }
  /// Both are nullptr if this replica keeps no manifest.
  virtual ManifestFile* manifest_file() { return nullptr; }
  virtual Store* store() { return nullptr; }
  /// nullptr if this replica does not track epochs.
  virtual EpochStore* epochs() { return nullptr; }
  /// Runs a last checkpoint, releases the locks and stops the timers. With hold_write_locks, connected
  /// clients can no longer begin transactions; the caller must keep new clients out.
  virtual void stop() = 0;
  /// Stops for a promotion, with all received changes and renames durable in SQLite's files.
  /// Databases that clients are using go to `held`. Fences the connections of a database whose write locks a
  /// client keeps. Errc::unavailable if a database is not usable; the replica then keeps running.
  virtual Result<void> hand_over(RoleChangeLocks& held, Incomplete incomplete) = 0;
  /// Records the positions of the rollback-mode databases, as far as their readers allow. After a hot
  /// restart, the next process then needs no EXCLUSIVE lock to recover them.
  virtual void record_positions() {}
};

}  // namespace sluice::storage
