#include "process/services.h"

#include <sys/prctl.h>
#include <unistd.h>

#include <thread>

#include "base/command_text.h"
#include "base/log.h"
#include "base/mounts.h"
#include "base/os.h"
#include "config/config.h"
#include "process/app_runner.h"
#include "process/service_user.h"

namespace sluice {
namespace {

const std::string kPermitDirectory = "/run/sluice/may-run/";
/// Has a file for each unit that check_start() has let start, until it finds that unit down and without a
/// permit.
constexpr const char* kCheckedDirectory = "/run/sluice/checked/";
/// Has a file for each unit that was running when Sluice stopped it, until Sluice starts it again.
const std::string kInterruptedDirectory = "/run/sluice/interrupted/";
const std::string kSkippedDirectory = "/run/sluice/skipped/";
/// systemd ignores the keys that begin with "X-".
constexpr std::string_view kWhileEnabled = "X-Sluice-Autostart=while-enabled\n";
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

void mark(const std::string& directory, const std::string& unit) {
  ignore_error(real_file_system().make_directories(directory), "the next call fails then");
  ignore_error(real_file_system().open(directory + unit, {.write = true, .create = true}),
               "whether the unit is enabled then decides");
}

void note_running_units(const Units& units) {
  for (const std::string& process : other_processes())
    for (const std::string& unit : units)
      if (is_in_unit(process, {unit})) mark(kInterruptedDirectory, unit);
}

/// Follows one unit from the request to start it.
class UnitWatch {
 public:
  /// `state` is `stopped` if there was no such request.
  UnitWatch(Systemd& systemd, std::string mountpoint, std::string unit, ServiceState state)
      : systemd_(systemd),
        mountpoint_(std::move(mountpoint)),
        unit_(std::move(unit)),
        state_(state),
        has_run_(state == ServiceState::stopped) {}

  /// Returns the unit's state, or an error if it has ended in a way that needs a new start.
  Result<ServiceState> look() {
    const Result<Unit> unit = systemd_.show(unit_);
    if (unit.has_error()) return state_;  // systemd may be upgrading itself
    const bool has_restarted = unit->restarts > std::exchange(restarts_, unit->restarts);
    if (has_restarted || unit->state == Unit::State::failed || unit->awaits_restart) {
      if (unit->exit_status && (unit->exit_status != 0 || unit->has_succeeded))
        exit_status_ = *unit->exit_status;
      return make_error(Errc::io, unit_ + " has ended");
    }
    if (unit->state == Unit::State::inactive && !unit->has_job) {
      if (!has_run_)
        return make_error(Errc::io,
                          unit_ + " has not started; see " + cited_command("systemctl status {}", unit_));
      return state_ = ServiceState::stopped;
    }
    const bool is_active = unit->state == Unit::State::active;
    if (is_active && !has_process()) find_process(unit->main_process);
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

  Systemd& systemd_;
  const std::string mountpoint_;
  const std::string unit_;
  ServiceState state_;
  UniqueFd process_;
  MonotonicTime empty_until_ = deadline_in(kEmptyUnitLimit);
  int restarts_ = INT_MAX;
  int exit_status_ = kExitFailure;
  bool has_run_;
};

/// Returns at a stop signal, or when the unit has ended.
Result<int> watch_unit(Systemd& systemd, Signals& signals, UnitWatch watch) {
  using enum ServiceState;
  constexpr int kPollMs = 100;
  // Each question costs systemd a millisecond, so they are rare while nothing changes.
  MonotonicTime look_at = kLongAgo;
  for (ServiceState state = starting;;) {
    TRY_ASSIGN(const auto signal, signals.wait(kPollMs));
    if (signal && is_stop(signal->number)) return kExitOk;
    if (monotonic_now() < look_at && (state != running || watch.has_process())) continue;
    const Result<ServiceState> seen = watch.look();
    if (seen.has_error()) {
      std::fprintf(stderr, "%s%s\n", systemd.last_log(watch.unit()).c_str(), seen.error().message.c_str());
      mark(kInterruptedDirectory, watch.unit());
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

// There is no `Wants=` of the node, because a socket or a timer of the service would then start a node that
// was stopped. The second condition keeps a permit that arrives just after the check from starting the
// service.
std::string service_drop_in(const std::string& service, const std::string& node_unit, Autostart autostart) {
  return fmt::format(
      R"(# Written by `sluice protect`. The service runs only while Sluice has mounted its data and is the primary.
[Unit]
Requires={0}
After={0} {1}
ConditionPathExists={2}
ConditionPathExists={3}
{4})",
      start_check_unit(service), node_unit, kPermitDirectory + service, kCheckedDirectory + service,
      autostart == Autostart::while_enabled ? kWhileEnabled : "");
}

std::optional<Autostart> autostart_of_drop_in(const std::string& service, std::string_view text) {
  if (text.find(kPermitDirectory + service) == std::string_view::npos) return std::nullopt;
  return text.ends_with(kWhileEnabled) ? Autostart::while_enabled : Autostart::always;
}

std::optional<Autostart> find_autostart(const Unit& unit) {
  for (const std::string& path : unit.drop_ins) {
    const Bytes text =
        value_or(read_file(real_file_system(), path, 1u << 20), {}, "it is then not the node's");
    if (const auto autostart = autostart_of_drop_in(unit.id, as_text(text))) return autostart;
  }
  return std::nullopt;
}

std::string start_check_unit(const std::string& service) {
  return "sluice-start@" + service;
}

Result<void> check_start(Systemd& systemd, const std::string& service, FunctionRef<void()> before_start) {
  FileSystem& fs = real_file_system();
  const Result<Unit> unit = systemd.show(service);
  TRY_ASSIGN(const bool has_permit, fs.exists(kPermitDirectory + service));
  if (!has_permit) {
    // A skipped start fails no package's script and no timer. But systemd may test no conditions when it
    // restarts a service by itself.
    if (unit.has_value() && unit->is_down()) return unlink_if_exists(fs, kCheckedDirectory + service);
    return make_error(Errc::busy, service + " may not start now; `sluice status` says why");
  }
  // `systemctl start` asks for this check even if the service runs, and then starts nothing.
  if (unit.has_error() || unit->state != Unit::State::active) before_start();
  return note_checked_start(service);
}

Result<void> note_checked_start(const std::string& service) {
  TRY(real_file_system().make_directories(parent_directory(kCheckedDirectory)));
  TRY(real_file_system().open(kCheckedDirectory + service, {.write = true, .create = true}));
  return {};
}

Result<void> start_services(Systemd& systemd, const Units& units) {
  Units services;
  Units found = units;
  for (std::size_t i = 0; i < found.size(); ++i) {
    TRY_ASSIGN(const Unit unit, systemd.show(found[i]));
    // A socket fails if it triggers too often in vain, and its file may be in the directory.
    if (found[i].ends_with(".socket") && (unit.is_enabled || unit.state != Unit::State::inactive)) {
      systemd.reset_failed(found[i]);
      ignore_error(systemd.run(Systemd::Job::restart, {found[i]}), "systemd logs the cause");
    }
    const bool is_wanted = i < units.size() || unit.is_enabled;
    if (!found[i].ends_with(".service") || unit.runs_once || !is_wanted) continue;
    services.push_back(found[i]);
    for (const std::string& dependent : unit.dependents)
      if (std::ranges::count(found, dependent) == 0) found.push_back(dependent);
  }
  for (const std::string& service : services) systemd.reset_failed(service);
  return systemd.queue(Systemd::Job::start, services);
}

Result<void> stop_services(Systemd& systemd, const Units& units) {
  const Result<void> stopped = systemd.run(Systemd::Job::stop, units);
  if (stopped.has_value()) return {};
  // A socket with a waiting client keeps asking for the start of its service. Without a permit nothing
  // starts, but each request cancels a stop, which counts as a failure. So the units' states
  // decide.
  for (const std::string& name : units) {
    TRY_ASSIGN(const Unit unit, systemd.show(name));
    if (!unit.is_down()) return stopped;
  }
  return {};
}

void skip_next_start(const std::string& unit) {
  mark(kSkippedDirectory, unit);
}

Result<int> run_services(const std::string& mountpoint, const Units& units) {
  TRY_ASSIGN(Signals signals, Signals::create());
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  ::prctl(PR_SET_NAME, "sluice-service");
  TRY(real_file_system().make_directories(parent_directory(kPermitDirectory)));
  const std::unique_ptr<Systemd> systemd = real_systemd();
  Units wanted;
  for (const std::string& name : units) {
    TRY_ASSIGN(const Unit unit, systemd->show(name));
    const std::optional<Autostart> autostart = find_autostart(unit);
    if (!autostart)
      return make_error(Errc::invalid_argument, name + " could start without Sluice; run " +
                                                    cited_command("sluice protect {}", mountpoint));
    if (name == units.front()) TRY(give_files_to_service_user(unit, mountpoint));
    TRY(real_file_system().open(kPermitDirectory + name, {.write = true, .create = true}));
    const bool was_interrupted = ::unlink((kInterruptedDirectory + name).c_str()) == 0;
    if (::unlink((kSkippedDirectory + name).c_str()) == 0) continue;
    if (autostart == Autostart::always || !unit.is_disabled || was_interrupted) wanted.push_back(name);
  }
  const bool starts_first = !wanted.empty() && wanted.front() == units.front();
  if (!starts_first) {
    print_error(fmt::format("{} is disabled or was stopped; {} starts it", units.front(),
                            cited_command("systemctl start {}", units.front())));
    systemd->reset_failed(units.front());
  }
  TRY(start_services(*systemd, wanted));
  const Result<int> status = watch_unit(
      *systemd, signals,
      {*systemd, mountpoint, units.front(), starts_first ? ServiceState::starting : ServiceState::stopped});
  withdraw_permits(units);
  note_running_units(units);
  TRY(stop_services(*systemd, units));
  return status;
}

void kill_services(const std::string& mountpoint, const Units& units) {
  constexpr auto kLimit = std::chrono::seconds(2);
  withdraw_permits(units);
  note_running_units(units);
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
  if (const auto stopped = real_systemd(kLimit)->queue(Systemd::Job::stop, units); stopped.has_error())
    LOG_WARN("{}", stopped.error().message);
}

}  // namespace sluice
