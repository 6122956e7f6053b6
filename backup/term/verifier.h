#pragma once

#include "backup/maintenance/survey.h"
#include "backup/maintenance/verification.h"
#include "backup/term/term_parts.h"

namespace sluice::backup {

/// Schedules and runs a term's surveys and verifications, and repeats those that fail. Thread-safe.
class Verifier {
 public:
  Verifier(const TermParts& parts, FileCheck file_check) : p_(parts), file_check_(std::move(file_check)) {}

  enum class Depth {
    complete,  ///< reads every object
    daily,     ///< reads the new objects and a part of the others
  };
  /// Checks that a restore of `name`, or of everything, gives this node's data, and that no restore point is
  /// lost. A failure stays in the status until a repetition succeeds. Damage is followed by a new snapshot.
  Outcomes verify(const std::string& name, const Cancelled& cancelled, Depth depth = Depth::complete);

  /// The chores.
  Result<void> verify_if_due();
  Result<void> verify_again();
  Result<void> survey();

  /// Call after an action that can remove the cause of a failed verification.
  void retry_soon();
  /// The store has no objects from before this term, so there are none to find.
  void note_new_backup() { has_surveyed_ = true; }
  bool has_surveyed() const { return has_surveyed_; }

 private:
  Result<DatabasePoint> verify_one(const std::string& name, const DatabasePoint& uploaded, Reading& reading);
  void verify_points(const std::string& name, const Reading& reading, Outcomes& outcomes);

  const TermParts& p_;
  const FileCheck file_check_;
  Survey survey_{p_.remote};  ///< used only by its chore
  std::atomic<bool> has_surveyed_{false};
  std::atomic<unsigned> retries_{0};
};

}  // namespace sluice::backup
