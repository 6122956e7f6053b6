#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <string>

#include "backup/archive/recovered_states.h"
#include "backup/maintenance/maintainer.h"
#include "backup/maintenance/tree_maintainer.h"
#include "backup/upload/heartbeat_writer.h"
#include "backup/upload/tree_uploader.h"
#include "backup/upload_queue.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::backup {

/// Backs up the databases and files of a primary to one store, for one term as the primary. No call from a
/// commit waits for the store. Thread-safe.
class Destination {
 public:
  using Cancelled = std::function<bool()>;
  /// The latest restore point of each database that has one, or its error. The empty name stands for the
  /// ordinary files.
  using Outcomes = std::map<std::string, Result<DatabasePoint>>;

  struct Options {
    Policy policy;
    bool has_quorum_commits = false;
    FileCheck file_check{};                    ///< for verify()
    std::shared_ptr<UploadWaiters> waiters{};  ///< only with `sync: backup`
    bool is_fenced_by_lease = false;           ///< see UploadContext
    /// If set, no upload or maintenance begins while it returns an error. Does not block.
    std::function<Result<void>()> check_lease{};
    /// If set, it is called when another server has continued a backup that this node has recovered. The
    /// destination then also watches for that. Does not block.
    std::function<void()> on_overlap{};
  };

  /// `local` outlives it, and its node is the primary of the current epoch.
  Destination(storage::Store& local, std::unique_ptr<ObjectStore> remote, const Options& options);
  /// Cancels, and waits for the running requests.
  ~Destination();

  /// Compares every database with the store. Call it once changed() is being called.
  void start();
  /// These three do not block, and may be called with a commit lock held.
  void changed(const std::string& name);
  void manifest_changed();
  /// With waiters: a rename waits for `name`, whose uploads would otherwise keep their interval.
  void hurry(const std::string& name);

  /// Uploads the commits of `name` now, or of all databases if it is empty, and waits. Gives up at the first
  /// error that shows the store to be unavailable. A check of all databases includes those that only the
  /// store has; if it cannot list them, the empty name has the error. Whatever this node has but does not
  /// replicate is an error too, because the backup lacks it (I14).
  Outcomes sync(const std::string& name, const UploadRequest& request, const Cancelled& cancelled);
  /// Checks that a restore of `name`, or of everything, gives this node's data. A failure stays in the status
  /// until a repetition succeeds. Damage is followed by a new snapshot.
  Outcomes verify(const std::string& name, const Cancelled& cancelled);

  /// True once the store has the databases and files with which the term began.
  bool has_uploaded_initial_data() const {
    return has_uploaded_initial_databases() && tree_.uploaded_end() != 0;
  }

  /// Always false with waiters, which confirm a change only after its upload.
  bool lacks_confirmed_changes() const { return waiters_ == nullptr && status().lag_ms > 0; }
  bool has_failing_upload() const { return !board_.failing(StatusBoard::Work::upload).empty(); }

  /// Ends all work without waiting for it.
  void cancel();
  BackupStatus status() const;
  /// Brings BackupStatus::named_points up to date. Blocks.
  Result<void> read_named_points();

 private:
  struct Maintained {
    Maintained(Archive archive, const Policy& policy, Clock& clock)
        : maintainer(std::move(archive), policy, clock) {}
    Mutex mutex{"Destination.maintainer"};  ///< held during requests
    Maintainer maintainer GUARDED_BY(mutex);
    unsigned failures GUARDED_BY(mutex) = 0;
    std::atomic<std::int64_t> uploaded_ms{0};
  };
  /// The work on the store as a whole.
  enum class Chore {
    save_tree,
    compact_tree,
    expire_tree,
    find_absent,
    verify,
    verify_again,
    watch_clock,
    watch_writers,
    heartbeat
  };

  Outcomes upload_now(const std::string& name, const UploadRequest& request, const Cancelled& cancelled);
  std::set<std::string> find_intact(const std::vector<std::string>& names, const Cancelled& cancelled);
  bool is_or_continues(const DatabasePoint& point, const DatabasePoint& uploaded) const;
  std::map<std::string, std::string> find_unreplicated() const;
  std::vector<std::string> names_of(const std::string& name) const;
  std::int64_t oldest_report_ms() const;
  Result<void> report_discarded(const std::string& name, const DatabasePoint& point);
  Result<bool> was_recovered(const std::string& name, Checksum checksum) EXCLUDES(recovered_mutex_);
  Result<bool> has_recovered_anything() EXCLUDES(recovered_mutex_);
  Result<const RecoveredStates*> recovered_states() REQUIRES(recovered_mutex_);
  Result<bool> stop_if_overlap(const std::string& name, std::int64_t time_ms) EXCLUDES(recovered_mutex_);
  bool is_foreign(const DatabasePoint& head) const;
  Result<void> watch_writers();
  Duration watch_interval() const;
  Result<void> prepare() EXCLUDES(prepare_mutex_);
  Maintained& maintained(const std::string& name) EXCLUDES(maintained_mutex_);
  void schedule_maintenance(const std::string& name, std::int64_t wall_ms);
  void uploaded(const std::string& name);
  void maintain(const std::string& name);
  void repair(const std::string& name, const Error& damage);
  void schedule(Chore chore, Duration delay);
  void watch_clock();
  void beat();
  Result<void> write_heartbeat(HeartbeatWriter::When when);
  HeartbeatWriter::Ends ends() const;
  std::optional<std::uint64_t> end_of_files() const;
  void note_end(const std::string& name, std::optional<std::uint64_t> end);
  void run_chore(Chore chore);
  Result<void> save_tree(const UploadRequest& request, Outcomes* outcomes) EXCLUDES(tree_upload_mutex_);
  void note_entry(const std::string& path, storage::EntryType type) REQUIRES(tree_upload_mutex_);
  Result<void> await_attributes() EXCLUDES(tree_upload_mutex_);
  Duration tree_delay() const;
  Duration short_delay() const;
  void schedule_upload(const std::string& name, Duration first_delay);
  Result<bool> upload_required_files();
  void files_uploaded();
  Result<void> compact_tree();
  Result<void> expire_tree();
  void schedule_tree_expiry();
  Result<void> find_absent();
  bool is_absent(const std::string& name) const;
  bool is_being_restored(const std::string& name) const;
  bool has_uploaded_initial_databases() const;
  Result<Outcomes> delete_lost(const std::vector<std::string>& names, bool take_over) EXCLUDES(absent_mutex_);
  Result<std::optional<DatabasePoint>> delete_if_lost(const std::string& name, bool take_over);
  Result<DatabasePoint> verify_one(const std::string& name, const DatabasePoint& uploaded,
                                   const Cancelled& cancelled);
  Result<void> verify_again();
  Result<void> verify_if_due();

  storage::Store& local_;
  const std::unique_ptr<ObjectStore> remote_;
  const Policy policy_;
  const FileCheck file_check_;
  const std::shared_ptr<UploadWaiters> waiters_;
  const std::function<Result<void>()> check_lease_;
  const bool is_ephemeral_;
  const std::function<void()> on_overlap_;
  const std::shared_ptr<const storage::Lineage> lineage_ = local_.epochs().lineage();
  std::atomic<bool> cancelled_{false};
  const RenameIndex renames_{local_};
  const UploadContext context_;
  const std::int64_t started_ms_ = local_.clock().wall_ms();
  const std::vector<std::string> initial_databases_ =
      names_of("");  ///< the databases at the start of the term
  StatusBoard board_;

  Mutex prepare_mutex_{"Destination.prepare"};
  Result<void> prepared_ GUARDED_BY(prepare_mutex_) = make_error(Errc::unavailable, "");
  MonotonicTime prepare_again_ GUARDED_BY(prepare_mutex_){};

  Mutex recovered_mutex_{"Destination.recovered"};
  std::optional<RecoveredStates> recovered_ GUARDED_BY(recovered_mutex_);  ///< read on first use

  Mutex absent_mutex_{"Destination.absent"};  ///< held while writing to the backups of absent databases

  std::atomic<bool> has_expired_tree_{false};  ///< at least once in this term
  std::atomic<unsigned> absent_retries_{0};
  std::atomic<unsigned> verify_retries_{0};
  std::atomic<std::int64_t> latest_seen_ms_{0};  ///< by watch_clock()

  Mutex tree_upload_mutex_{"Destination.tree_upload"};
  storage::Manifest::Cursor manifest_cursor_ GUARDED_BY(tree_upload_mutex_) = 0;
  /// With waiters: the uploads that bring the databases' entries up to `manifest_cursor_`.
  std::map<std::string, std::uint64_t> attribute_tickets_ GUARDED_BY(tree_upload_mutex_);
  TreeUploader tree_{context_, local_, *remote_};
  TreeMaintainer tree_maintainer_{*remote_, policy_, local_.clock(), lineage_->cluster};
  std::atomic<std::uint64_t> compacted_identity_{0};  ///< Tree::identity() when compact_tree() last began
  /// Until then, the next upload of a database is expected to take the changes of files along.
  std::atomic<MonotonicTime> files_due_{};

  Mutex maintained_mutex_{"Destination.maintained"};
  std::map<std::string, Maintained> maintained_ GUARDED_BY(maintained_mutex_);  ///< never erased

  HeartbeatWriter heartbeats_{local_, *remote_, policy_, [this] { return ends(); }};
  UploadQueue uploads_;
  Scheduler maintenance_;
  Scheduler chores_;
};

}  // namespace sluice::backup
