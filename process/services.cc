#include "process/services.h"

#include <sys/prctl.h>
#include <unistd.h>

#include <thread>

#include "base/log.h"
#include "base/mounts.h"
#include "base/os.h"
#include "config/config.h"
#include "process/app_runner.h"

namespace sluice {
namespace {

const std::string kPermitDirectory = "/run/sluice/may-run/";
/// How long a unit without a main process may have no process at all, as while Compose replaces a container.
constexpr auto kEmptyUnitLimit = std::chrono::seconds(30);

/// Returns 0 if Sluice is not mounted there.
dev_t device_at(const std::string& mountpoint) {
  const MountEntry mount =
      mounted_at(value_or(canonical_path(mountpoint), mountpoint, "then nothing is mounted"));
  return mount.type == kSluiceMountType ? mount.device : 0;
}

// A container that a unit has started is in the control group of its engine. One that sees the mount only
// through a parent directory may be unrelated, so only its processes that use a file count.
std::vector<pid_t> application_processes(const std::string& mountpoint, const Units& units) {
  const dev_t device = device_at(mountpoint);
  const auto uses_mount = [&](const std::string& process) {
    return std::ranges::count(container_mounts(process, mountpoint), device, &MountEntry::device) != 0 ||
           std::ranges::count(files_used_by(process), device, &FileId::first) != 0;
  };
  std::vector<pid_t> found;
  for (const std::string& process : other_processes()) {
    if (identify_file("/proc/" + process + "/root") == FileId()) continue;  // it has ended
    if (is_in_unit(process, units) || (device != 0 && is_in_container(process) && uses_mount(process)))
      found.push_back(std::stoi(process));
  }
  return found;
}

void withdraw_permits(const Units& units) {
  for (const std::string& unit : units) ::unlink((kPermitDirectory + unit).c_str());
}

/// Follows one unit from the request to start it.
class UnitWatch {
 public:
  UnitWatch(std::string mountpoint, std::string unit)
      : mountpoint_(std::move(mountpoint)), unit_(std::move(unit)) {}

  /// Returns the unit's state, or an error if it has ended in a way that needs a new start.
  Result<ServiceState> look() {
    auto shown = show_unit(unit_);
    if (shown.has_error()) return state_;  // systemd may be upgrading itself
    auto& unit = *shown;
    const std::string& active = unit["ActiveState"];
    const int restarts = parse_integer<int>(unit["NRestarts"]).value_or(0);
    const bool has_restarted = restarts > std::exchange(restarts_, restarts);
    if (has_restarted || active == "failed" || unit["SubState"] == "auto-restart") {
      const int status = parse_integer<int>(unit["ExecMainStatus"]).value_or(0);
      if (unit["ExecMainCode"] == std::to_string(CLD_EXITED) && (status != 0 || unit["Result"] == "success"))
        exit_status_ = status;
      return make_error(Errc::io, unit_ + " has ended");
    }
    if (active == "inactive" && unit["Job"].empty()) {
      if (!has_run_)
        return make_error(Errc::io, unit_ + " has not started; see `systemctl status " + unit_ + "`");
      return state_ = ServiceState::stopped;
    }
    const bool is_active = active == "active" || active == "reloading";
    if (is_active && !has_process()) find_process(parse_integer<pid_t>(unit["MainPID"]).value_or(0));
    if (!is_active || has_process()) empty_until_ = deadline_in(kEmptyUnitLimit);
    if (monotonic_now() > empty_until_)
      return make_error(Errc::io, unit_ + " has no process, and no container has " + mountpoint_);
    has_run_ = has_run_ || is_active;
    return state_ = is_active && has_process() ? ServiceState::running : ServiceState::starting;
  }

  /// True while the process that look() has found still runs. The state then changes only rarely.
  bool has_process() const { return process_ && !wait_readable(process_.get(), 0); }
  /// After an error of look().
  int exit_status() const { return exit_status_; }
  const std::string& unit() const { return unit_; }

 private:
  void find_process(pid_t main) {
    if (main != 0) return void(process_ = open_pidfd(main));
    const dev_t device = device_at(mountpoint_);
    for (const std::string& process : other_processes()) {
      const bool has_mount = is_in_container(process) &&
                             std::ranges::count(list_mounts(process), device, &MountEntry::device) != 0;
      if (has_mount || is_in_unit(process, {unit_})) return void(process_ = open_pidfd(std::stoi(process)));
    }
  }

  const std::string mountpoint_;
  const std::string unit_;
  ServiceState state_ = ServiceState::starting;
  UniqueFd process_;
  MonotonicTime empty_until_ = deadline_in(kEmptyUnitLimit);
  int restarts_ = INT_MAX;
  int exit_status_ = kExitFailure;
  bool has_run_ = false;
};

/// Returns at a stop signal, or when the unit has ended.
Result<int> watch_unit(Signals& signals, UnitWatch watch) {
  using enum ServiceState;
  constexpr int kPollMs = 100;
  // Asking systemd takes a process, so it happens rarely while nothing changes.
  MonotonicTime look_at = kLongAgo;
  for (ServiceState state = starting;;) {
    TRY_ASSIGN(const auto signal, signals.wait(kPollMs));
    if (signal && is_stop(signal->number)) return kExitOk;
    if (monotonic_now() < look_at && (state != running || watch.has_process())) continue;
    const Result<ServiceState> seen = watch.look();
    if (seen.has_error()) {
      std::fprintf(stderr, "%s%s\n", unit_log(watch.unit()).c_str(), seen.error().message.c_str());
      return watch.exit_status();
    }
    state = *seen;
    (void)::pwrite(kServiceStateFd, &state, 1, 0);
    look_at = deadline_in(std::chrono::milliseconds(state == running   ? 10'000
                                                    : state == stopped ? 1000
                                                                       : kPollMs));
  }
}

}  // namespace

// systemd skips the conditions of [Unit] when it restarts a service by itself, but not ExecCondition.
// There is no `Wants=`, because a socket or a timer of the service would then start a node that was stopped.
std::string service_drop_in(const std::string& service, const std::string& node_unit) {
  return fmt::format(
      R"(# Written by `sluice protect`. The service runs only while Sluice has mounted its data and is the primary.
[Unit]
After={0}
ConditionPathExists={1}
[Service]
ExecCondition=+/usr/bin/test -e {1}
)",
      node_unit, kPermitDirectory + service);
}

bool is_job(UnitProperties& unit) {
  return unit["Type"] == "oneshot" && unit["RemainAfterExit"] == "no";
}

Result<void> start_services(const Units& units) {
  Units services;
  Units found = units;
  for (std::size_t i = 0; i < found.size(); ++i) {
    TRY_ASSIGN(UnitProperties unit, show_unit(found[i]));
    const bool is_enabled = unit["UnitFileState"] == "enabled";
    // A socket fails if it triggers too often in vain, and its file may be in the directory.
    if (found[i].ends_with(".socket") && (is_enabled || unit["ActiveState"] != "inactive")) {
      ignore_error(systemctl({"reset-failed", found[i]}), "it has not failed");
      ignore_error(systemctl({"restart", found[i]}), "systemd logs the cause");
    }
    if (!found[i].ends_with(".service") || is_job(unit) || (i >= units.size() && !is_enabled)) continue;
    services.push_back(found[i]);
    for (const char* relation : {"TriggeredBy", "RequiredBy", "BoundBy", "ConsistsOf"})
      for (const std::string& related : split_list(unit[relation], " "))
        if (std::ranges::count(found, related) == 0) found.push_back(related);
  }
  if (services.empty()) return {};
  ignore_error(systemctl({"reset-failed"}, services), "a unit that is not loaded has not failed");
  return systemctl({"start", "--no-block"}, services);
}

Result<void> stop_services(const Units& units) {
  if (units.empty()) return {};
  const Result<void> stopped = systemctl({"stop"}, units);
  if (stopped.has_value()) return {};
  // A socket with a waiting client keeps asking for the start of its service. Without a permit nothing
  // starts, but each request cancels a stop, which systemctl reports as a failure. So the units' states
  // decide.
  for (const std::string& name : units) {
    TRY_ASSIGN(UnitProperties unit, show_unit(name));
    if (unit["ActiveState"] != "inactive" && unit["ActiveState"] != "failed") return stopped;
  }
  return {};
}

Result<int> run_services(const std::string& mountpoint, const Units& units) {
  TRY_ASSIGN(Signals signals, Signals::create());
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  ::prctl(PR_SET_NAME, "sluice-service");
  TRY(real_file_system().make_directories(parent_directory(kPermitDirectory)));
  for (const std::string& unit : units) {
    if (value_or(run_tool({"systemctl", "cat", unit}), {}, "the unit is then refused")
            .find(kPermitDirectory + unit) == std::string::npos)
      return make_error(Errc::invalid_argument,
                        unit + " could start without Sluice; run `sluice protect " + mountpoint + "`");
    TRY(real_file_system().open(kPermitDirectory + unit, {.write = true, .create = true}));
  }
  TRY(start_services(units));
  const Result<int> status = watch_unit(signals, {mountpoint, units.front()});
  withdraw_permits(units);
  TRY(stop_services(units));
  return status;
}

void kill_services(const std::string& mountpoint, const Units& units) {
  constexpr auto kLimit = std::chrono::seconds(2);
  withdraw_permits(units);
  for (const MonotonicTime deadline = deadline_in(kLimit);;
       std::this_thread::sleep_for(std::chrono::milliseconds(5))) {
    const std::vector<pid_t> processes = application_processes(mountpoint, units);
    for (const pid_t process : processes) ::kill(process, SIGKILL);
    if (processes.empty()) break;
    if (monotonic_now() < deadline) continue;
    LOG_ERROR("process {} of the application has not ended after SIGKILL", processes.front());
    break;
  }
  // This tells the containers' engine too, which might restart them otherwise.
  std::vector<std::string> stop{"systemctl", "stop", "--no-block"};
  stop.insert(stop.end(), units.begin(), units.end());
  if (const auto stopped = run_tool(stop, kLimit); stopped.has_error())
    LOG_WARN("{}", stopped.error().message);
}

}  // namespace sluice
