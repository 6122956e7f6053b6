#pragma once

#include <atomic>

#include "backup/status_board.h"
#include "backup/upload_queue.h"

namespace sluice::backup {

class AbsentDatabases;
class DatabaseUpkeep;
class FileBackup;
class PointMaker;
class TermHeartbeat;
class Verifier;
class WriteAccess;

using Cancelled = std::function<bool()>;
/// The latest version of each database that has one, or its error. The empty name stands for the ordinary
/// files.
using Outcomes = std::map<std::string, Result<DatabasePoint>>;

/// The work on a store as a whole. Each has a thread of its own, so that none delays another.
enum class Chore {
  capture,
  make_cut,
  save_points,  ///< starts save_history, unless a flush has stored the new points meanwhile
  save_history,
  save_tree,
  compact_tree,
  expire_tree,
  find_absent,
  verify,
  verify_again,
  survey,
  expire_versions,
  heartbeat
};

inline constexpr auto kChoreRetry = std::chrono::seconds(5);
/// Leaves time for the new snapshot before maintenance meets the same damage again.
inline constexpr auto kRepairPause = std::chrono::minutes(1);

/// The parts of a Destination, through which they call each other. It has no state of its own.
struct TermParts {
  storage::Store& local;
  ObjectStore& remote;
  const Policy& policy;
  const storage::Lineage& lineage;
  UploadWaiters* waiters;  ///< only with `sync: backup`
  const UploadContext& context;
  const std::atomic<bool>& cancelled;
  StatusBoard& board;
  WriteAccess& access;
  PointMaker& points;
  FileBackup& files;
  DatabaseUpkeep& upkeep;
  AbsentDatabases& absent;
  Verifier& verifier;
  TermHeartbeat& heartbeat;
  UploadQueue& uploads;
  Scheduler& chores;
  const MonotonicTime started_at = monotonic_now();
  const std::vector<std::string> initial_databases = names_of("");

  void schedule(Chore chore, Duration delay) const;
  /// An upload interval, but no more than the default one.
  Duration short_delay() const;
  /// `name`, or all databases that belong in the backup if it is empty.
  std::vector<std::string> names_of(const std::string& name) const;
  /// True once the store has what it lacked at the start of the term.
  bool has_uploaded_backlog() const;
  /// The status reports no discarded commits that were found before this time.
  std::int64_t oldest_report_ms() const;
};

}  // namespace sluice::backup
