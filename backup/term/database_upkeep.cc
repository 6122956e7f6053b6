#include "backup/term/database_upkeep.h"

#include <algorithm>
#include <utility>

#include "backup/term/file_backup.h"
#include "backup/term/point_maker.h"
#include "backup/term/term_heartbeat.h"
#include "backup/term/write_access.h"

namespace sluice::backup {

DatabaseUpkeep::Maintained& DatabaseUpkeep::maintained(const std::string& name) {
  MutexLock lock(mutex_);
  const auto find_needs = [this, name](const DatabasePoint& head) {
    return p_.points.needs_of(name, head.is_deletion() ? head.txid.value() : 0);
  };
  return maintained_.try_emplace(name, Archive(p_.remote, name), p_.policy, p_.local.clock(), find_needs)
      .first->second;
}

void DatabaseUpkeep::schedule_maintenance(const std::string& name, std::int64_t wall_ms) {
  constexpr std::int64_t kLongestWaitMs = 365 * Policy::kDay;
  if (wall_ms != kNever)
    scheduler_.schedule(name, deadline_in(std::chrono::milliseconds(
                                  std::min(wall_ms - p_.local.clock().wall_ms() + 1, kLongestWaitMs))));
}

void DatabaseUpkeep::appended(const std::string& name, Object object) {
  object.stored_ms = p_.local.clock().wall_ms();
  Maintained& entry = maintained(name);
  const MutexLock lock(mutex_);
  entry.appended.push_back(object);
}

std::vector<Object> DatabaseUpkeep::take_appended(Maintained& entry) {
  const MutexLock lock(mutex_);
  return std::exchange(entry.appended, {});
}

// Only uploads within one interval of level 1 can be merged soon.
void DatabaseUpkeep::uploaded(const std::string& name) {
  if (const auto head = p_.uploads.head(name)) p_.heartbeat.note_head(name, *head);
  const std::int64_t now_ms = p_.local.clock().wall_ms();
  const std::int64_t interval_ms = p_.policy.compaction_intervals_ms[0];
  const std::int64_t previous_ms = maintained(name).uploaded_ms.exchange(now_ms);
  // The earlier primaries may have left work that is due, and this process may not live for long either.
  if (previous_ms == 0) scheduler_.schedule(name, deadline_in(p_.short_delay()));
  const bool is_lone =
      previous_ms != 0 && now_ms - previous_ms >= interval_ms && p_.uploads.has_succeeded(name);
  schedule_maintenance(
      name, is_lone ? now_ms + p_.policy.maintenance_delay_ms() : p_.policy.compaction_due_ms(1, now_ms));
}

void DatabaseUpkeep::maintain(const std::string& name) {
  constexpr unsigned kQuickRetries = 4;
  Maintained& entry = maintained(name);
  const std::vector<Object> appended = take_appended(entry);
  // The backup may be another node's now. The next successful upload schedules the maintenance again.
  if (p_.local.find(name) != nullptr && !p_.uploads.allows_maintenance(name)) return;
  if (p_.access.check_may_write().has_error()) return scheduler_.schedule(name, deadline_in(kChoreRetry));
  MutexLock lock(entry.mutex);
  const Result<std::int64_t> due_ms = entry.maintainer.run(appended);
  const bool is_damaged = due_ms.has_error() && due_ms.error().code == Errc::corrupt;
  p_.board.report(StatusBoard::Work::maintenance, name,
                  due_ms.has_value() || is_damaged ? Result<void>() : due_ms.error());
  entry.failures = due_ms.has_value() ? 0 : entry.failures + 1;
  if (due_ms.has_value() && entry.maintainer.known_objects() == 0) p_.points.history().forget(name);
  if (due_ms.has_value()) return schedule_maintenance(name, *due_ms);
  if (is_damaged) repair(name, due_ms.error());
  // Back off after repeated errors, such as a missing right to delete, because each attempt lists the backup.
  const bool lasts = is_damaged || (entry.failures > kQuickRetries && !is_outage(due_ms.error()) &&
                                    due_ms.error().code != Errc::no_space);
  scheduler_.schedule(name, deadline_in(lasts ? kRepairPause * std::min(entry.failures, 60u)
                                              : retry_delay(due_ms.error(), entry.failures)));
}

void DatabaseUpkeep::repair(const std::string& name, const Error& damage) {
  p_.board.report_damage(name, damage);
  p_.uploads.request(name, {.snapshot = true});
  // The cause, such as an emptied bucket, may also have hit the idle databases.
  for (const std::string& other : p_.names_of("")) p_.uploads.request(other, {.check = true});
  ignore_error(p_.files.save_tree({.check = true}, nullptr), "the next upload tries again");
}

Result<DatabasePoint> DatabaseUpkeep::with_maintainer(const std::string& name,
                                                      FunctionRef<Result<DatabasePoint>(Maintainer&)> use) {
  Maintained& entry = maintained(name);
  const MutexLock lock(entry.mutex);
  return use(entry.maintainer);
}

}  // namespace sluice::backup
