#include "backup/status_board.h"

#include "base/log.h"

namespace sluice::backup {
namespace {

constexpr auto kLogInterval = std::chrono::minutes(1);

}  // namespace

void StatusBoard::note_error(const std::string& database, const Error& error) {
  status_.last_error = database.empty() ? error.message : database + ": " + error.message;
  status_.last_error_ms = clock_.wall_ms();
  ++status_.errors;
}

void StatusBoard::report(Work work, const std::string& database, const Result<void>& outcome) {
  if (outcome.has_error() && outcome.error().code == Errc::cancelled) return;
  MutexLock lock(mutex_);
  if (outcome.has_value()) {
    if (failing_.erase({work, database}) == 0 || !failing_.empty()) return;
    LOG_INFO("the backup to {} works again", status_.url);
    logged_.clear();
    return;
  }
  failing_[{work, database}] = outcome.error().message;
  note_error(database, outcome.error());
  // An outage fails every database in the same way.
  const auto [logged, is_first] = logged_.try_emplace(outcome.error().code, clock_.now());
  if (!is_first && clock_.now() - logged->second < kLogInterval) return;
  logged->second = clock_.now();
  LOG_ERROR("backup to {}: {}", status_.url, status_.last_error);
}

void StatusBoard::report_damage(const std::string& database, const Error& error) {
  MutexLock lock(mutex_);
  note_error(database, error);
  ++status_.repairs;
  LOG_ERROR("backup to {}: {}; writing a new snapshot", status_.url, status_.last_error);
}

void StatusBoard::report_discarded(const DiscardedPoint& point) {
  MutexLock lock(mutex_);
  if (!kept_.try_emplace({point.database, point.timestamp_ms}, point).second) return;
  LOG_WARN(
      "{}: the backup at {} has changes that the cluster lost in a failover; they are kept as the restore "
      "point {}",
      point.database, status_.url, format_utc(point.timestamp_ms));
}

void StatusBoard::set_uploaded() {
  MutexLock lock(mutex_);
  status_.uploaded_ms = clock_.wall_ms();
}

void StatusBoard::set_verified(std::int64_t wall_ms) {
  MutexLock lock(mutex_);
  status_.verified_ms = wall_ms;
}

void StatusBoard::set_named_points(std::vector<NamedPoint> points) {
  MutexLock lock(mutex_);
  status_.named_points = std::move(points);
}

std::vector<std::string> StatusBoard::failing(Work work) const {
  MutexLock lock(mutex_);
  std::vector<std::string> names;
  for (const auto& [key, message] : failing_)
    if (key.first == work) names.push_back(key.second);
  return names;
}

BackupStatus StatusBoard::status() const {
  MutexLock lock(mutex_);
  BackupStatus status = status_;
  for (const auto& [key, message] : failing_) status.failing.try_emplace(key.second, message);
  for (const auto& [key, point] : kept_) status.kept.push_back(point);
  return status;
}

}  // namespace sluice::backup
