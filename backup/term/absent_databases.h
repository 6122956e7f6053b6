#pragma once

#include "backup/term/term_parts.h"

namespace sluice::backup {

/// Looks after the databases that a backup has and its primary lacks. Its calls block on the store.
/// Thread-safe.
class AbsentDatabases {
 public:
  explicit AbsentDatabases(const TermParts& parts) : p_(parts) {}

  /// Chore::find_absent. Records the deletion of lost databases, and schedules the expiry of deleted ones.
  Result<void> find_absent();
  /// Returns the outcomes of the absent databases among `names` that needed work, or the error of an outage.
  Result<Outcomes> delete_lost(const std::vector<std::string>& names, bool take_over) EXCLUDES(mutex_);
  /// True if the name belongs in the backup, but no uploader is responsible for it. Does not block.
  bool is_absent(const std::string& name) const;
  /// True once the store has the databases with which the term began. Does not block.
  bool has_uploaded_initial_databases() const;

 private:
  bool is_being_restored(const std::string& name) const;
  Result<std::optional<DatabasePoint>> delete_if_lost(const std::string& name, bool take_over)
      REQUIRES(mutex_);

  const TermParts& p_;
  Mutex mutex_{"AbsentDatabases"};  ///< held while writing to their backups
  unsigned retries_ = 0;            ///< only find_absent() uses it
};

}  // namespace sluice::backup
