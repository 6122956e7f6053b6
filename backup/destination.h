#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <string>

#include "backup/archive/recovered_states.h"
#include "backup/maintenance/history_keeper.h"
#include "backup/maintenance/maintainer.h"
#include "backup/maintenance/survey.h"
#include "backup/maintenance/tree_maintainer.h"
#include "backup/maintenance/verification.h"
#include "backup/owner/ownership.h"
#include "backup/store/listed_store.h"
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
    Claimant claimant{};
    /// If set, it learns that the backup has another owner or a newer state. Does not block.
    std::function<void(const std::string& cause)> on_superseded{};
    /// If set, it logs the commits that capture has not seen yet, so that a restore point has them. Blocks.
    std::function<void()> capture{};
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
  /// replicate is an error too, because the backup lacks it (I14). For all databases, it also stores a
  /// restore point, whose time the outcomes then have.
  Outcomes sync(const std::string& name, const UploadRequest& request, const Cancelled& cancelled);
  /// Lets the uploads so far count, by storing a restore point with them. Call it after sync() of one
  /// database.
  Result<void> count_uploads(const Cancelled& cancelled);
  /// Tells the followers that the store has all that `token` covers. Call it after a successful sync().
  Result<void> record_barrier(const BarrierToken& token);
  enum class Depth {
    complete,  ///< reads every object
    daily,     ///< reads the new objects and a part of the others
  };
  /// Checks that a restore of `name`, or of everything, gives this node's data, and that no restore point is
  /// lost. A failure stays in the status until a repetition succeeds. Damage is followed by a new snapshot.
  Outcomes verify(const std::string& name, const Cancelled& cancelled, Depth depth = Depth::complete);

  /// Makes the present state a restore point as soon as the store allows. Makes no request. That fails,
  /// without a report, if the term ends first, or if the change logs no longer reach back to it.
  void hold_point();
  /// Stores a copy of the application's settings (backup/archive/settings.h). Blocks.
  Result<void> store_settings(const std::string& key, ByteView content);
  /// Gives the last restore point's state a name. Errc::exists if that is taken. Call sync() first. Blocks.
  Result<void> add_named_point(const std::string& name);
  /// Keeps the restore point with this label for the continuous period. Errc::not_found if it has expired.
  /// Blocks.
  Result<void> pin_point(std::int64_t time_ms);
  /// Returns false if there is no such point. Blocks.
  Result<bool> remove_named_point(const std::string& name);
  /// Returns the points that a retention as short as this node's settings removes. Unless `is_dry_run`, it
  /// stores that retention. Blocks.
  Result<std::vector<RestorePoint>> shorten_retention(bool is_dry_run);

  /// True once the store has the databases and files with which the term began.
  bool has_uploaded_initial_data() const {
    return has_uploaded_initial_databases() && tree_.uploaded_end() != 0;
  }

  /// Always false with waiters, which confirm a change only after its upload.
  bool lacks_confirmed_changes() const { return waiters_ == nullptr && status().lag_ms > 0; }
  bool has_failing_upload() const { return !board_.failing(StatusBoard::Work::upload).empty(); }

  /// Lets a successor take over at once. Call it after the last upload. Blocks.
  Result<void> release() { return ownership_.release(); }
  /// Ends all work without waiting for it.
  void cancel();
  BackupStatus status() const;
  /// In the first seconds of a term, waits until the status has no doubt. A normal start then looks normal.
  void await_first_evidence() const;

 private:
  struct Maintained {
    Maintained(Archive archive, const Policy& policy, Clock& clock, Maintainer::FindNeeds find_needs)
        : maintainer(std::move(archive), policy, clock, std::move(find_needs)) {}
    Mutex mutex{"Destination.maintainer"};  ///< held during requests
    Maintainer maintainer GUARDED_BY(mutex);
    unsigned failures GUARDED_BY(mutex) = 0;
    std::atomic<std::int64_t> uploaded_ms{0};
  };
  /// The work on the store as a whole.
  enum class Chore {
    capture,
    make_cut,
    save_points,  ///< starts save_history, unless a sync has stored the new points meanwhile
    save_history,
    save_tree,
    compact_tree,
    expire_tree,
    find_absent,
    verify,
    verify_again,
    survey,
    heartbeat
  };

  Outcomes upload_now(const std::string& name, const UploadRequest& request, const Cancelled& cancelled);
  std::set<std::string> find_intact(ObjectStore& listed, const Heads& heads,
                                    const std::vector<std::string>& names, const Cancelled& cancelled);
  bool is_or_continues(const DatabasePoint& point, const DatabasePoint& uploaded) const;
  std::map<std::string, std::string> find_unreplicated() const;
  std::vector<std::string> names_of(const std::string& name) const;
  std::int64_t oldest_report_ms() const;
  bool has_uploaded_backlog() const;
  /// See BackupStatus::doubt.
  std::string doubt() const;
  Result<void> report_discarded(const std::string& name, const DatabasePoint& point);
  BarrierToken start_of_term() const;
  Result<bool> was_recovered(const std::string& name, Checksum checksum) EXCLUDES(recovered_mutex_);
  Result<void> note_ownership(Result<void> held);
  Result<void> check_may_write();
  Result<void> prepare() EXCLUDES(prepare_mutex_);
  bool takes_writes();
  Maintained& maintained(const std::string& name) EXCLUDES(maintained_mutex_);
  void schedule_maintenance(const std::string& name, std::int64_t wall_ms);
  void uploaded(const std::string& name);
  void maintain(const std::string& name);
  void repair(const std::string& name, const Error& damage);
  void schedule(Chore chore, Duration delay);
  void schedule_cut(Duration delay);
  void capture_recent_commits();
  void make_cut();
  void cut(std::optional<FunctionRef<storage::Manifest::Cursor()>> read_files);
  void add_point(std::int64_t time_ms, const Versions& all, const VersionRecord& application,
                 std::uint32_t mark);
  void schedule_points();
  Result<std::int64_t> store_point(const UploadRequest& request, const Cancelled& cancelled,
                                   const std::set<std::string>& refused = {});
  bool has_own_uploads() const;
  Result<void> save_history();
  Result<void> edit_history(FunctionRef<Result<void>(History&)> edit);
  Result<void> note_saved(Result<void> saved);
  void history_saved();
  std::int64_t progress_interval_ms() const;
  Needs needs_of(const std::string& name, std::uint64_t deletion);
  Result<void> read_copied_points();
  void beat();
  Result<void> survey();
  Result<void> write_heartbeat(HeartbeatWriter::When when);
  HeartbeatWriter::Ends ends() const;
  std::optional<std::uint64_t> end_of_files() const;
  void note_end(const std::string& name, std::optional<std::uint64_t> end);
  void run_chore(Chore chore);
  Result<void> save_tree(const UploadRequest& request, Outcomes* outcomes) EXCLUDES(tree_upload_mutex_);
  void note_entry(const std::string& path, storage::EntryType type) REQUIRES(tree_upload_mutex_);
  storage::Manifest::Cursor note_entries() EXCLUDES(tree_upload_mutex_);
  void note_tree_outcome(const Result<void>& outcome) EXCLUDES(tree_outcome_mutex_);
  Result<void> await_attributes() EXCLUDES(tree_upload_mutex_);
  Duration tree_delay() const;
  Duration short_delay() const;
  Result<void> await_files_of(const std::string& name, Txid txid);
  enum class Patience { until_done, for_small_upload };
  Result<void> await_files(storage::Manifest::Cursor end, Patience patience, const Cancelled& cancelled)
      EXCLUDES(tree_outcome_mutex_);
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
  Result<DatabasePoint> verify_one(const std::string& name, const DatabasePoint& uploaded, Reading& reading);
  void verify_points(const std::string& name, const Reading& reading, Outcomes& outcomes);
  Result<void> verify_again();
  Result<void> verify_if_due();

  storage::Store& local_;
  const std::unique_ptr<ObjectStore> remote_;
  const Policy policy_;
  const FileCheck file_check_;
  const std::shared_ptr<UploadWaiters> waiters_;
  const std::function<Result<void>()> check_lease_;
  const std::function<void(const std::string&)> on_superseded_;
  const std::function<void()> capture_;
  const std::shared_ptr<const storage::Lineage> lineage_ = local_.epochs().lineage();
  std::atomic<bool> cancelled_{false};
  const RenameIndex renames_{local_};
  const UploadContext context_;
  const MonotonicTime started_at_ = monotonic_now();
  const std::int64_t started_ms_ = local_.clock().wall_ms();
  const std::vector<std::string> initial_databases_ =
      names_of("");  ///< the databases at the start of the term
  StatusBoard board_;
  Ownership ownership_;

  Mutex prepare_mutex_{"Destination.prepare"};
  Result<void> prepared_ GUARDED_BY(prepare_mutex_) = make_error(Errc::unavailable, "");
  MonotonicTime prepare_again_ GUARDED_BY(prepare_mutex_){};

  Mutex recovered_mutex_{"Destination.recovered"};
  std::optional<RecoveredStates> recovered_ GUARDED_BY(recovered_mutex_);  ///< read on first use

  Mutex absent_mutex_{"Destination.absent"};  ///< held while writing to the backups of absent databases

  std::atomic<bool> has_expired_tree_{false};  ///< at least once in this term
  std::atomic<unsigned> absent_retries_{0};
  std::atomic<unsigned> verify_retries_{0};

  HistoryKeeper history_{
      *remote_, policy_, local_.clock(), *lineage_, waiters_ == nullptr, [this] { return uploads_.heads(); }};
  PointRecorder recorder_{local_, context_, std::bind_front(&Destination::add_point, this)};
  std::atomic<std::uint64_t> captures_begun_{0};
  std::atomic<std::uint64_t> captures_ended_{0};
  std::atomic<MonotonicTime> next_cut_{};  ///< the earliest time for it
  std::atomic<MonotonicTime>
      next_history_{};  ///< the earliest time at which points are listed that need no hurry
  mutable Mutex offer_mutex_{"Destination.offer"};
  BackupStatus offer_ GUARDED_BY(offer_mutex_);  ///< the part that follows from the History
  /// By name, Needs::oldest and the number of earlier versions, when its maintenance was last scheduled for
  /// them.
  std::map<std::string, std::pair<std::uint64_t, std::size_t>> expired_ GUARDED_BY(offer_mutex_);

  Mutex tree_outcome_mutex_{"Destination.tree_outcome"};
  CondVar tree_saved_;
  std::uint64_t tree_failures_ GUARDED_BY(tree_outcome_mutex_) = 0;
  Result<void> tree_outcome_ GUARDED_BY(tree_outcome_mutex_);
  std::atomic<bool> is_tree_idle_{false};  ///< its last upload has succeeded, and no other is running
  std::atomic<storage::Manifest::Cursor> read_end_{0};  ///< of the last upload of files that has made a cut
  std::atomic<bool> may_adopt_tree_{false};  ///< a database continues this backup, and waits for the files

  Mutex tree_upload_mutex_{"Destination.tree_upload"};
  storage::Manifest::Cursor manifest_cursor_ GUARDED_BY(tree_upload_mutex_) = 0;
  /// With waiters: the uploads that bring the databases' entries up to `manifest_cursor_`.
  std::map<std::string, std::uint64_t> attribute_tickets_ GUARDED_BY(tree_upload_mutex_);
  TreeUploader tree_{context_, local_, *remote_, recorder_};
  TreeMaintainer tree_maintainer_{*remote_, policy_, local_.clock(), lineage_->cluster,
                                  [this] { return needs_of("", 0); }};
  std::atomic<std::uint64_t> compacted_identity_{0};  ///< Tree::identity() when compact_tree() last began

  Mutex maintained_mutex_{"Destination.maintained"};
  std::map<std::string, Maintained> maintained_ GUARDED_BY(maintained_mutex_);  ///< never erased

  Survey survey_{*remote_};  ///< used only by its chore
  /// The objects from before this term have been found, or there are none.
  std::atomic<bool> has_surveyed_{false};
  HeartbeatWriter heartbeats_{local_, *remote_, policy_, [this] { return ends(); }};
  UploadQueue uploads_;
  Scheduler maintenance_;
  Scheduler chores_;
};

}  // namespace sluice::backup
