#pragma once

#include <map>
#include <string>

#include "backup/status.h"
#include "base/clock.h"
#include "base/errors.h"
#include "base/mutex.h"

namespace sluice::backup {

/// Collects the outcomes of the work on one store, and logs errors without repeating them. Thread-safe.
class StatusBoard {
 public:
  enum class Work { upload, maintenance, verification };

  StatusBoard(std::string url, Clock& clock) : clock_(clock) { status_.url = std::move(url); }

  /// `database` is empty for work on the store as a whole.
  void report(Work work, const std::string& database, const Result<void>& outcome) EXCLUDES(mutex_);
  void report_damage(const std::string& database, const Error& error) EXCLUDES(mutex_);
  /// Logs a warning, unless the point is known already.
  void report_discarded(const DiscardedPoint& point) EXCLUDES(mutex_);
  void set_uploaded() EXCLUDES(mutex_);
  void set_verified(std::int64_t wall_ms) EXCLUDES(mutex_);
  void set_named_points(std::vector<NamedPoint> points) EXCLUDES(mutex_);
  /// The databases whose last `work` has failed, sorted.
  std::vector<std::string> failing(Work work) const EXCLUDES(mutex_);
  /// Leaves lag_ms and requests at 0.
  BackupStatus status() const EXCLUDES(mutex_);

 private:
  void note_error(const std::string& database, const Error& error) REQUIRES(mutex_);

  Clock& clock_;
  mutable Mutex mutex_{"BackupStatusBoard"};
  BackupStatus status_ GUARDED_BY(mutex_);
  std::map<std::pair<Work, std::string>, std::string> failing_ GUARDED_BY(mutex_);
  std::map<std::pair<std::string, std::int64_t>, DiscardedPoint> kept_ GUARDED_BY(mutex_);
  std::map<Errc, MonotonicTime> logged_ GUARDED_BY(mutex_);  ///< since all work last succeeded
};

}  // namespace sluice::backup
