#pragma once

#include <atomic>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <thread>
#include <vector>

#include "backup/archive/archive.h"
#include "backup/archive/discarded_points.h"
#include "backup/archive/tree.h"
#include "backup/restore/restore_plan.h"
#include "base/mutex.h"
#include "base/temp_file.h"
#include "storage/replica/replica.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::backup {

/// The pages that lead from a candidate's copy of a database to the latest restore point.
struct NewerState {
  std::string name;
  DatabasePoint point;                   ///< has an origin
  Pos from;                              ///< the candidate's copy
  bool continues = false;                ///< the point is known to continue that copy
  TempFile pages;                        ///< uncompressed; a later version of a page replaces an earlier one
  std::vector<Pgno> pgnos;               ///< of the pages in the file
  storage::ManifestEntries directories;  ///< the backup's entries for the parents of a new database
  /// The point deletes or replaces the candidate's database, which may have been renamed. The candidate may
  /// install it only if it has installed every state that take() returned before (I17).
  bool removes_database = false;
  /// If set, the state is about no database, and has the changes of the ordinary files instead.
  std::optional<storage::ManifestUpdate> files{};
  /// `pages` has only the changed pages, and install() takes the rest from the candidate's copy.
  bool is_partial = false;
  /// The state replaces the candidate's even if that has a higher TXID.
  bool may_go_back = false;
  /// The files that `files` replaces and the backup has never had, marked as unconfirmed so that they are
  /// saved.
  storage::ManifestEntries unsent{};
  bool sets_attributes = false;  ///< the point's owner and mode also apply to an existing database
};

/// Finds and downloads the commits that one store has and a candidate lacks (I7). It works on its own threads
/// and changes nothing that the node serves, so the candidate can abandon it at any time. Thread-safe.
class CatchUp {
 public:
  /// As in cluster::BackupCatchUp.
  enum class Scope {
    if_quick,       ///< only later commits of the candidate's own history
    complete,       ///< also the databases that it lacks, and the states of epochs that it does not know
    authoritative,  ///< the backup wins wherever they differ; local pages only shorten the download
  };

  /// Compares the databases that `is_wanted` accepts, the most recently changed first, and those that only
  /// the store has. Deletions and replacements come last, and only if nothing else is missing. The node must
  /// have promised its epoch, and must not follow a primary. `local` outlives this.
  CatchUp(storage::Store& local, std::unique_ptr<ObjectStore> remote,
          std::function<bool(const std::string&)> is_wanted, Scope scope = Scope::if_quick);
  /// Cancels, and waits for the running requests.
  ~CatchUp();

  struct Progress {
    bool is_finished = false;  ///< take() returns nothing further
    std::size_t downloading =
        0;                    ///< databases that the store has a newer state of, and take() has not returned
    std::uint64_t steps = 0;  ///< grows while the store answers
    std::optional<Error> error;  ///< the first one
  };
  Progress progress() const EXCLUDES(mutex_);
  /// Returns the next download, or nullopt at `deadline` or when the work has finished.
  std::optional<NewerState> take(MonotonicTime deadline) EXCLUDES(mutex_);
  /// Downloads every page of `partial`, whose install() has failed with Errc::corrupt. Call it on the thread
  /// that calls take(), which returns the result before any removal. If the download fails, the result has no
  /// pages, so install() fails again.
  ///
  /// The backup can omit a page that has changed and changed back between two restore points. The candidate
  /// may have the intermediate version.
  void fetch_whole(NewerState partial) EXCLUDES(mutex_);
  /// Ends all work without waiting for it.
  void cancel() EXCLUDES(mutex_);
  const std::string& url() const { return remote_->url(); }

 private:
  /// A restore point that the candidate lacks.
  struct Found {
    std::string name;
    Catalog catalog;
    DatabasePoint point;
  };

  bool can_take() const REQUIRES(mutex_);
  void run() EXCLUDES(mutex_);
  Result<void> examine_all(const std::vector<std::string>& names);
  Result<void> examine(const std::string& name) EXCLUDES(mutex_);
  /// Downloads the files for take() if the store has later ones.
  Result<storage::ManifestEntries> find_unsent_files(const storage::ManifestUpdate& update) const;
  Result<void> fetch_files() EXCLUDES(mutex_, files_mutex_);
  bool is_newer(const TreeOrigin& origin) const REQUIRES(files_mutex_);
  Result<void> fetch_removals() EXCLUDES(mutex_);
  void sort_removals(std::vector<Found>& removals) const;
  /// Downloads `found` for take().
  Result<void> fetch(const Found& found) EXCLUDES(mutex_);
  bool removes_database(const std::string& name, const DatabasePoint& point) const;
  storage::Copy own_copy(const std::string& name) const;
  bool is_newer(const std::string& name, const DatabasePoint& point) const;
  /// True if the candidate needs `point` although it does not continue the candidate's copy.
  Result<bool> supersedes(const std::string& name, const DatabasePoint& point) const;
  /// True if the backup wins whatever the TXIDs, because of the scope or because the candidate's history
  /// lacks the writer's epoch.
  bool prevails(std::uint64_t cluster, Epoch epoch) const;
  bool has_database_below(const std::string& directory) const;
  std::optional<DatabasePoint> deletion_of_unknown(const std::string& name) const;
  Result<void> check_not_missed(const std::string& name, const DatabasePoint& point) const;
  /// The last restore point up to the candidate's copy and the first one after it, as far as they exist.
  struct Neighbours {
    std::optional<DatabasePoint> before{}, after{};
  };
  Result<Neighbours> locate_own_copy(const Archive& archive, const Catalog& catalog,
                                     const std::string& name) const;
  Result<NewerState> download(const Archive& archive, const Catalog& catalog, const std::string& name,
                              const DatabasePoint& point);
  /// Replaces the pages of `state` with those uploaded after the restore point `after`; 0 means all.
  Result<void> download_pages(NewerState& state, Txid after, std::optional<RestorePlan> plan = {});
  void note(const Result<void>& outcome) EXCLUDES(mutex_);

  storage::Store& local_;
  const std::string tmp_dir_;
  const std::unique_ptr<ObjectStore> remote_;
  const std::function<bool(const std::string&)> is_wanted_;
  const Scope scope_;
  Inventory inventory_;  ///< empty with Scope::if_quick; constant once the comparisons have begun
  std::vector<DiscardedPoint> kept_;  ///< likewise
  // The node's state when the work began.
  const storage::EpochNumbers numbers_;
  const std::shared_ptr<const storage::Lineage> lineage_;
  const std::map<std::string, DatabaseState> databases_;

  Mutex files_mutex_{"CatchUp.files"};                               ///< held during requests
  storage::ManifestVersion files_version_ GUARDED_BY(files_mutex_);  ///< of the node, or of the last download
  bool has_fetched_files_ GUARDED_BY(files_mutex_) = false;
  std::atomic<bool> is_comparing_{true};
  std::atomic<std::uint64_t> received_{0};  ///< pieces of objects
  mutable Mutex mutex_{"CatchUp"};
  CondVar changed_;
  bool is_running_ GUARDED_BY(mutex_) = true;
  bool is_cancelled_ GUARDED_BY(mutex_) = false;
  std::size_t fetching_whole_ GUARDED_BY(mutex_) = 0;
  std::size_t downloading_ GUARDED_BY(mutex_) = 0;
  std::deque<NewerState> downloaded_ GUARDED_BY(mutex_);
  std::vector<Found> removals_ GUARDED_BY(mutex_);  ///< wait for all other downloads
  std::set<std::string> examined_ GUARDED_BY(mutex_);
  std::optional<Error> error_ GUARDED_BY(mutex_);
  std::vector<std::thread> whole_threads_;  ///< one for each fetch_whole()
  std::thread thread_;
};

/// Installs `state` on the candidate as a snapshot, with its owner and mode. Local change sets that it may
/// lack go to lost+found (I8). Returns false if the database has reached that TXID from another store
/// meanwhile. Blocks on disk.
Result<bool> install(storage::Store& local, storage::Replica& replica, const NewerState& state);

}  // namespace sluice::backup
