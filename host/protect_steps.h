#pragma once

#include "host/protect.h"

namespace sluice::host {

/// Runs the steps of a ProtectPlan. Each can be repeated, also after it was interrupted.
class ProtectSteps {
 public:
  /// The references outlive it. `place_aside` is where the directory's files go instead of to the node, or
  /// empty.
  ProtectSteps(Machine& machine, const ProtectArguments& arguments, const Config& config,
               std::string place_aside)
      : machine_(machine),
        a_(arguments),
        instance_(arguments.instance()),
        config_(config),
        place_aside_(std::move(place_aside)) {}

  /// Prints the plan's warnings, and runs its steps, and its rollback after an error. With --dry-run, only
  /// prints them.
  Result<void> run(const ProtectPlan& plan);

 private:
  Result<void> run(Step step);
  ProtectedDirectory directory() const { return {config_.mountpoint, config_.data_dir}; }
  Result<void> write_configuration();
  Result<void> upload();
  Result<void> stop_node();
  Result<void> stop_services();
  Result<void> move_files();
  Result<void> start_node();
  Result<void> await_application();
  Result<void> verify_backup();
  Result<void> return_files();
  Result<void> release_services();
  Result<void> start_services();
  Result<void> forget_instance();

  Machine& machine_;
  Systemd& systemd_ = machine_.systemd();
  const ProtectArguments& a_;
  const Instance instance_;
  const Config& config_;
  const std::string place_aside_;
};

/// The services that have the instance's drop-in. The configuration may name others by now.
Result<Units> guarded_services(const Instance& instance);
/// While this file exists, the directory's files are being moved to the path that it contains.
std::string aside_record(const Instance& instance);
/// The text of the service that runs the Compose project at `path`. Fails unless Compose accepts the project.
Result<std::string> compose_unit(const std::string& path);
/// Fails if removing the data directory would lose something: a part of a restore, or the content of
/// lost+found.
Result<void> check_may_return_files(const ProtectedDirectory& directory);

}  // namespace sluice::host
