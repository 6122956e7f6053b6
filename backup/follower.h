#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>

#include "backup/archive/heartbeat.h"
#include "backup/archive/tree.h"
#include "backup/restore/restore_plan.h"
#include "backup/status.h"
#include "base/scheduler.h"
#include "storage/replica/replica.h"

namespace sluice::backup {

/// Keeps a replica at the latest restore points of a backup, which it only reads (decision 0033). The
/// replica's TXIDs are those of the backup, so a failover is an ordinary change. Thread-safe.
class Follower {
 public:
  struct Options {
    /// From the start of one poll to the next. 0 selects a second, or longer if a poll takes many requests.
    Duration interval{};
    /// Selects the databases, files and links, and with `is_directory` the directories that can lead to them.
    std::function<bool(const std::string& path, bool is_directory)> is_wanted;
  };

  /// Errc::invalid_argument if `local` has been a node of a cluster, because it may then have commits that
  /// the backup lacks.
  static Result<void> check_may_follow(const storage::Store& local);

  /// Begins to poll on its own thread. `local` and `replica` outlive it.
  Follower(storage::Store& local, storage::Replica& replica, std::unique_ptr<ObjectStore> remote,
           Options options);
  ~Follower() { stop(); }

  FollowerStatus status() const EXCLUDES(mutex_);
  /// Downloads all of the database `name` again. With an empty name, compares the files with the backup.
  void fetch_again(const std::string& name) EXCLUDES(mutex_);
  /// Succeeds if this node has all that `token` covers. Otherwise a new token starts a poll.
  /// Errc::stale_epoch if that has found another primary's heartbeat, and else Errc::unavailable.
  Result<void> check_barrier(const BarrierToken& token) EXCLUDES(mutex_);
  /// Waits for the running installation. Idempotent.
  void stop();

 private:
  /// The latest restore point of a database.
  struct Head {
    Object object;  ///< its TXID is 0 if the backup has no objects of the database
    DatabasePoint point;
    bool has_content() const { return object.max != Txid(0) && !point.is_deletion(); }
  };
  struct Change {
    Head head;
    std::vector<Object> uploads{};  ///< those that lead from the installed point to `head`, if they are known
  };
  using Changes = std::map<std::string, Change>;
  struct Failure {
    Error error;
    unsigned count = 0;
    MonotonicTime since{};
    MonotonicTime retry{};
  };

  void run() EXCLUDES(mutex_);
  Result<void> poll() EXCLUDES(mutex_);
  Result<Changes> find_changes();
  Result<std::set<std::string>> find_names();
  Result<std::optional<Change>> find_change(const std::string& name) const;
  Result<std::optional<Change>> find_removal(const std::string& name, const Archive& archive) const;
  bool goes_back(const std::string& name, const DatabasePoint& point) const;
  Result<void> read_latest_tree();
  Result<void> update_tree(const Changes& changes) EXCLUDES(mutex_);
  storage::ListedAt listed_at(const std::string& name, const Changes& changes) const EXCLUDES(mutex_);
  storage::ManifestEntries wanted_entries(const Changes& changes) const EXCLUDES(mutex_);
  Result<void> install_all(Changes& changes, bool with_content) EXCLUDES(mutex_);
  Result<void> install(const std::string& name, const Change& change) EXCLUDES(mutex_);
  Result<void> install_compacted(const std::string& name, Txid txid) EXCLUDES(mutex_);
  bool is_due(const std::string& name) const EXCLUDES(mutex_);
  /// Records the outcome of the work on one database. Returns an error that concerns more than that database.
  Result<void> record_outcome(const std::string& name, const Result<void>& outcome) EXCLUDES(mutex_);

  storage::Store& local_;
  storage::Replica& replica_;
  const std::unique_ptr<ObjectStore> remote_;
  const Options options_;

  // Only poll() changes these.
  std::map<std::string, Head> installed_;
  std::set<std::string> unwanted_;
  std::optional<Inventory> inventory_;  ///< nullopt if the backup has no heartbeat now
  BarrierToken barrier_;                ///< of that heartbeat
  Tree tree_;
  std::optional<std::pair<Checksum, TreeOrigin>> newest_tree_;  ///< the identity and origin of tree_ so far
  std::optional<ObjectInfo> installed_tree_;                    ///< Tree::last_read

  mutable Mutex mutex_{"Follower"};
  std::set<std::string> damaged_ GUARDED_BY(mutex_);            ///< see fetch_again()
  std::map<std::string, Failure> failures_ GUARDED_BY(mutex_);  ///< by database; "" stands for the files
  std::string error_ GUARDED_BY(mutex_);                        ///< of the last poll
  std::optional<MonotonicTime> polled_ GUARDED_BY(mutex_);      ///< the start of the last successful poll
  BarrierToken reached_ GUARDED_BY(mutex_);                     ///< of that poll's heartbeat
  BarrierToken asked_ GUARDED_BY(mutex_);  ///< the last token for which a poll was started
  MonotonicTime asked_at_ GUARDED_BY(mutex_){};
  Duration pause_ GUARDED_BY(mutex_){};
  std::optional<Heartbeat> heartbeat_ GUARDED_BY(mutex_);
  MonotonicTime heartbeat_at_ GUARDED_BY(mutex_){};  ///< about when the primary wrote it
  bool is_overdue_ GUARDED_BY(mutex_) = false;       ///< the heartbeat, at the last poll
  Scheduler scheduler_{"follower", 1, [this](const std::string&) { run(); }};
};

}  // namespace sluice::backup
