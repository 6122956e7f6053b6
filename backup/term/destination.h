#pragma once

#include "backup/archive/recovered_states.h"
#include "backup/term/absent_databases.h"
#include "backup/term/database_upkeep.h"
#include "backup/term/file_backup.h"
#include "backup/term/flush.h"
#include "backup/term/point_maker.h"
#include "backup/term/term_heartbeat.h"
#include "backup/term/verifier.h"
#include "backup/term/write_access.h"

namespace sluice::backup {

/// Backs up the databases and files of a primary to one store, for one term as the primary. It owns the parts
/// in backup/term/, and runs their chores. No call from a commit waits for the store. Thread-safe.
class Destination {
 public:
  struct Options {
    Policy policy;
    bool has_quorum_commits = false;
    FileCheck file_check{};                    ///< for verify()
    std::shared_ptr<UploadWaiters> waiters{};  ///< only with `sync: backup`
    bool is_fenced_by_lease = false;           ///< see UploadContext
    /// If set, no upload or maintenance begins while it returns an error. Does not block.
    std::function<Result<void>()> check_lease{};
    Claimant claimant{};
    /// If set, it learns that the backup has another owner or a newer state. Does not block.
    OnSuperseded on_superseded{};
    /// If set, it logs the commits that capture has not seen yet, so that a restore point has them. Blocks.
    std::function<void()> capture{};
    PointRecorder::WholeState whole_state{};
    StoreRank rank = StoreRank::first;
  };

  /// `local` outlives it, and its node is the primary of the current epoch.
  Destination(storage::Store& local, std::unique_ptr<ObjectStore> remote, const Options& options);
  /// Cancels, and waits for the running requests.
  ~Destination();

  /// Compares every database with the store. Call it once changed() is being called.
  void start();
  /// These three do not block, and may be called with a commit lock held.
  void changed(const std::string& name) { points_.changed(name); }
  void manifest_changed() { files_.changed(); }
  /// With waiters: a rename waits for `name`, whose uploads would otherwise keep their interval.
  void hurry(const std::string& name);

  PointMaker& points() { return points_; }
  Verifier& verifier() { return verifier_; }
  TermHeartbeat& heartbeat() { return heartbeat_; }
  /// See flush().
  Outcomes sync(const std::string& name, const UploadRequest& request, const Cancelled& cancelled) {
    return flush(parts_, name, request, cancelled);
  }
  Result<void> count_uploads(const Cancelled& cancelled) { return backup::count_uploads(parts_, cancelled); }
  /// Stores a copy of the application's settings (backup/archive/settings.h). Blocks.
  Result<void> store_settings(const std::string& key, ByteView content);

  /// True once the store has the databases and files with which the term began.
  bool has_uploaded_initial_data() const {
    return absent_.has_uploaded_initial_databases() && files_.uploader().uploaded_end() != 0;
  }
  /// Always false with waiters, which confirm a change only after its upload.
  bool lacks_confirmed_changes() const { return waiters_ == nullptr && status().lag_ms > 0; }
  bool has_failing_upload() const { return !board_.failing(StatusBoard::Work::upload).empty(); }

  /// Lets a successor take over at once. Call it after the last upload. Blocks.
  Result<void> release() { return access_.release(); }
  /// Ends all work without waiting for it.
  void cancel();
  BackupStatus status() const;
  /// In the first seconds of a term, waits until the status has no doubt. A normal start then looks normal.
  void await_first_evidence() const;

 private:
  /// See BackupStatus::doubt.
  std::string doubt() const;
  Result<void> report_discarded(const std::string& name, const DatabasePoint& point);
  Result<bool> was_recovered(const std::string& name, Checksum checksum) EXCLUDES(recovered_mutex_);
  void expire_versions();
  void run_chore(Chore chore);

  storage::Store& local_;
  const std::unique_ptr<ObjectStore> remote_;
  const Policy policy_;
  const std::shared_ptr<UploadWaiters> waiters_;
  const std::shared_ptr<const storage::Lineage> lineage_ = local_.epochs().lineage();
  const std::int64_t started_ms_ = local_.clock().wall_ms();
  std::atomic<bool> cancelled_{false};
  const RenameIndex renames_{local_};
  const UploadContext context_;
  StatusBoard board_{remote_->url(), local_.clock()};
  Mutex recovered_mutex_{"Destination.recovered"};
  std::optional<RecoveredStates> recovered_ GUARDED_BY(recovered_mutex_);  ///< read on first use

  // A constructor uses only the parts before its own.
  const TermParts parts_{local_,     *remote_,  policy_,    *lineage_, waiters_.get(), context_,
                         cancelled_, board_,    access_,    points_,   files_,         upkeep_,
                         absent_,    verifier_, heartbeat_, uploads_,  chores_};
  WriteAccess access_;
  PointMaker points_;
  FileBackup files_{parts_};
  DatabaseUpkeep upkeep_{parts_};
  AbsentDatabases absent_{parts_};
  Verifier verifier_;
  TermHeartbeat heartbeat_{parts_, [this] { return status(); }};
  UploadQueue uploads_;
  Scheduler chores_;
};

}  // namespace sluice::backup
