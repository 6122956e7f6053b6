#pragma once

#include "backup/maintenance/maintainer.h"
#include "backup/term/term_parts.h"

namespace sluice::backup {

/// Runs the Maintainer of each database when it has work, on threads of its own. Thread-safe.
class DatabaseUpkeep {
 public:
  explicit DatabaseUpkeep(const TermParts& parts) : p_(parts) {}

  /// Call after each upload of `name`.
  void uploaded(const std::string& name) EXCLUDES(mutex_);
  /// Call for each new object of level 0. It spares the next maintenance a listing.
  void appended(const std::string& name, Object object) EXCLUDES(mutex_);
  void schedule(const std::string& name, Duration delay) { scheduler_.schedule(name, deadline_in(delay)); }
  /// Calls `use` while no maintenance of `name` runs.
  Result<DatabasePoint> with_maintainer(const std::string& name,
                                        FunctionRef<Result<DatabasePoint>(Maintainer&)> use);
  /// Reports `damage`, and replaces it by a new snapshot. Blocks.
  void repair(const std::string& name, const Error& damage);
  Scheduler& scheduler() { return scheduler_; }

 private:
  static constexpr std::size_t kThreads = 2;
  struct Maintained {
    Maintained(Archive archive, const Policy& policy, Clock& clock, Maintainer::FindNeeds find_needs)
        : maintainer(std::move(archive), policy, clock, std::move(find_needs)) {}
    Mutex mutex{"DatabaseUpkeep.maintainer"};  ///< held during requests
    Maintainer maintainer GUARDED_BY(mutex);
    unsigned failures GUARDED_BY(mutex) = 0;
    std::atomic<std::int64_t> uploaded_ms{0};
    std::vector<Object> appended;  ///< since the last maintenance; DatabaseUpkeep::mutex_ guards it
  };

  Maintained& maintained(const std::string& name) EXCLUDES(mutex_);
  std::vector<Object> take_appended(Maintained& entry) EXCLUDES(mutex_);
  void schedule_maintenance(const std::string& name, std::int64_t wall_ms);
  void maintain(const std::string& name);

  const TermParts& p_;
  Mutex mutex_{"DatabaseUpkeep"};
  std::map<std::string, Maintained> maintained_ GUARDED_BY(mutex_);  ///< never erased
  Scheduler scheduler_{"backup-merge", kThreads, [this](const std::string& name) { maintain(name); }};
};

}  // namespace sluice::backup
