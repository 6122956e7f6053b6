#pragma once

#include "api/in_place/switch.h"
#include "base/scheduler.h"
#include "server/api/api.h"
#include "server/roles/primary_role.h"

namespace sluice::server {

/// Makes the changes of a restore in place that a command has prepared, and finishes an undo whose command,
/// process or primary has ended (docs/internals/operations.md). Thread-safe.
class Undo {
 public:
  struct Hooks {
    std::function<bool()> is_primary;
    std::function<std::shared_ptr<PrimaryRole>()> leading_role;  ///< nullptr unless the node leads
    std::function<Result<void>()> end_stop;  ///< lets an application that was stopped for a restore start
  };

  /// `node` outlives it, and is not used before start().
  Undo(ApiNode& node, storage::Store& store, Hooks hooks);

  void start() { scheduler_.schedule("", monotonic_now()); }
  /// Interrupts the changes, and waits for the node's own attempt. The next process goes on.
  void stop();

  /// Call before the node serves as the primary. If its data has a part of another node's undo, it keeps
  /// clients out from now on, and finishes that undo from the backup after the next start().
  Result<void> inherit() EXCLUDES(marks_mutex_);
  /// Call before the application is stopped for a restore, unless the data may be half restored already. The
  /// stop then ends if the command does before it has changed anything.
  Result<void> note_stop() EXCLUDES(work_mutex_);
  /// Performs the plan that the command has offered. If an undo fails after its first change, the node keeps
  /// trying. Blocks.
  Result<void> perform_offered() EXCLUDES(work_mutex_, mutex_);

  /// True while the mount may have a part of an undo, and must keep clients out.
  const std::atomic<bool>& is_unfinished() const { return is_unfinished_; }
  /// See backup::PointRecorder::WholeState.
  std::optional<std::uint64_t> whole_state() const;
  /// Empty unless is_unfinished().
  std::string problem() const EXCLUDES(mutex_);

 private:
  class Target;

  void look() EXCLUDES(work_mutex_, marks_mutex_, mutex_);
  void read_marks() REQUIRES(marks_mutex_);
  Result<void> take_next_step() EXCLUDES(work_mutex_, mutex_);
  Result<void> finish_inherited() EXCLUDES(work_mutex_, mutex_);
  std::string recorded_point() const;
  Result<void> finish_abandoned() REQUIRES(work_mutex_);
  Result<void> perform(const char* plan_file) REQUIRES(work_mutex_) EXCLUDES(mutex_);
  Result<void> await_a_replica(const PrimaryRole& role, const SwitchTarget& target) EXCLUDES(mutex_);
  void remove_staged() const;
  Result<void> set_mark(const char* mark);
  Result<void> clear_mark(const char* mark);
  bool has_mark(const char* mark) const;
  bool is_outdated(const char* mark) const;
  UniqueFd lock_out_commands() const;

  ApiNode& node_;
  storage::Store& store_;
  const Hooks hooks_;
  std::atomic<bool> is_unfinished_;
  std::atomic<std::uint64_t> undos_begun_{0};
  std::atomic<bool> is_stopping_{false};
  Mutex work_mutex_{"Undo.work"};    ///< held while the data changes
  Mutex marks_mutex_{"Undo.marks"};  ///< a promotion takes it, which must not wait for the other one
  std::atomic<Duration> pause_{};
  mutable Mutex mutex_{"Undo"};
  std::string error_ GUARDED_BY(mutex_);                 ///< of the last attempt
  std::vector<std::string> awaited_ GUARDED_BY(mutex_);  ///< see await_a_replica()
  Scheduler scheduler_{"undo", 1, [this](const std::string&) { look(); }};
};

}  // namespace sluice::server
