#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>

#include "backup/archive/heartbeat.h"
#include "backup/archive/history.h"
#include "backup/archive/tree.h"
#include "backup/restore/make_equal.h"
#include "backup/status.h"
#include "base/scheduler.h"
#include "storage/replica/replica.h"

namespace sluice::backup {

/// Keeps a replica at the latest restore point of a backup, which it only reads (docs/internals/backup.md).
/// The replica's TXIDs are those of the backup, so a failover is an ordinary change. Thread-safe.
class Follower final : private InstallRules {
 public:
  struct Options {
    /// From the start of one poll to the next. 0 selects a second.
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
  ~Follower() override { stop(); }

  FollowerStatus status() const EXCLUDES(mutex_);
  /// Downloads all of the database `name` again. With an empty name, compares the files with the backup.
  void fetch_again(const std::string& name) EXCLUDES(mutex_);
  /// Succeeds if this node has all that `token` covers. Otherwise a new token starts a poll.
  /// Errc::stale_epoch if that has found another primary's heartbeat, and else Errc::unavailable.
  Result<void> check_barrier(const BarrierToken& token) EXCLUDES(mutex_);
  /// Waits for the running installation. Idempotent.
  void stop();

 private:
  struct Failure {
    Error error;
    unsigned count = 0;
    MonotonicTime since{};
    MonotonicTime retry{};
  };

  void run() EXCLUDES(mutex_);
  Result<void> poll() EXCLUDES(mutex_);
  Result<void> read_heartbeat() EXCLUDES(mutex_);
  Result<void> choose_point(const History& history);
  Result<Difference> find_difference(const Heads& heads) EXCLUDES(mutex_);
  Result<DatabaseChange> find_change(const std::string& name, const Heads& heads) const EXCLUDES(mutex_);
  Result<DatabaseChange> change_to(const std::string& name, const DatabasePoint& point) const
      EXCLUDES(mutex_);
  Installation installation() { return {local_, replica_, *remote_, *this}; }
  Result<void> install_compacted(const std::string& name) EXCLUDES(mutex_);
  bool is_due(const std::string& name) const EXCLUDES(mutex_);
  Result<void> record_failure(const std::string& name, const Error& error) EXCLUDES(mutex_);

  // InstallRules
  bool is_wanted(const std::string& path, storage::EntryType type) const override;
  Result<void> record_outcome(const std::string& name, const Result<void>& outcome) override EXCLUDES(mutex_);

  storage::Store& local_;
  storage::Replica& replica_;
  const std::unique_ptr<ObjectStore> remote_;
  const Options options_;
  const Duration interval_;

  // Only poll() changes these.
  BarrierToken barrier_;  ///< of the last heartbeat
  HistoryCache history_;
  std::pair<std::uint64_t, std::uint64_t> writer_{};  ///< History::cluster and History::epoch
  Versions versions_;                                 ///< of the restore point that it follows
  Tree tree_;
  std::optional<Checksum> installed_tree_;  ///< Tree::identity()

  mutable Mutex mutex_{"Follower"};
  std::set<std::string> damaged_ GUARDED_BY(mutex_);     ///< see fetch_again()
  std::set<std::string> distrusted_ GUARDED_BY(mutex_);  ///< the same, once a poll has seen them
  Versions installed_ GUARDED_BY(mutex_);
  std::map<std::string, Failure> failures_ GUARDED_BY(mutex_);  ///< by database; "" stands for the files
  std::string error_ GUARDED_BY(mutex_);                        ///< of the last poll
  std::optional<MonotonicTime> polled_ GUARDED_BY(mutex_);      ///< the start of the last successful poll
  BarrierToken reached_ GUARDED_BY(mutex_);                     ///< of that poll's heartbeat
  BarrierToken asked_ GUARDED_BY(mutex_);  ///< the last token for which a poll was started
  MonotonicTime asked_at_ GUARDED_BY(mutex_){};
  std::optional<Heartbeat> heartbeat_ GUARDED_BY(mutex_);
  MonotonicTime heartbeat_at_ GUARDED_BY(mutex_){};  ///< about when the primary wrote it
  bool is_overdue_ GUARDED_BY(mutex_) = false;       ///< the heartbeat, at the last poll
  Scheduler scheduler_{"follower", 1, [this](const std::string&) { run(); }};
};

}  // namespace sluice::backup
