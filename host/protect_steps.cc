#include "host/protect_steps.h"

#include <sys/mount.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <filesystem>

#include "backup/recovery.h"
#include "backup/store/keys.h"
#include "base/command_text.h"
#include "config/environment_file.h"
#include "host/cluster_table.h"
#include "host/compose_project.h"
#include "host/files.h"
#include "host/node_client.h"
#include "host/settings.h"
#include "host/versions.h"
#include "process/exit_code.h"
#include "process/services.h"

namespace sluice::host {
namespace {

std::string own_program() {
  return value_or(canonical_path("/proc/self/exe"), "sluice", "systemd then searches its path");
}

/// `path` must have passed check_path_fits_unit().
std::string unit_word(const std::string& path) {
  return '"' + path + '"';
}

Result<void> write_unit_file(const std::string& path, const std::string& text) {
  TRY(real_file_system().make_directories(parent_directory(path)));
  TRY(real_file_system().sync_directory(parent_directory(parent_directory(path))));
  return write_text_file(path, text, 0644);
}

Result<void> remove_unit_file(const std::string& path) {
  if (!path_exists(path)) return {};
  TRY(real_file_system().unlink(path));
  TRY(real_file_system().sync_directory(parent_directory(path)));
  ::rmdir(parent_directory(path).c_str());  // unless it has other files
  return {};
}

/// Uses the key that the user has given, or else that of an earlier attempt, or else a new one.
Result<void> install_key(const ProtectArguments& a) {
  const std::string path = a.instance().config_dir() + "/backup.key";
  if (a.key_file.empty()) {
    if (!path_exists(path)) TRY(backup::generate_key(path, backup::KeyFile::create));
    return {};
  }
  TRY(backup::read_key_file(a.key_file));
  TRY_ASSIGN(const std::string key, read_text_file(a.key_file));
  if (const auto earlier = read_text_file(path); earlier && *earlier != key)  // another backup may need it
    TRY(write_text_file(fmt::format("{}.{}", path, system_clock().wall_ms()), *earlier, 0600));
  return write_text_file(path, key, 0600);
}

}  // namespace

Result<Units> guarded_services(const Instance& instance) {
  TRY_ASSIGN(const auto entries, empty_if_missing(real_file_system().list(instance.unit_dir())));
  Units units;
  for (const DirEntry& entry : entries) {
    const std::string unit = entry.name.substr(0, entry.name.rfind(".d"));
    if (unit != entry.name && path_exists(instance.service_drop_in(unit))) units.push_back(unit);
  }
  return units;
}

std::string aside_record(const Instance& instance) {
  return instance.config_dir() + "/setting-aside";
}

// If Docker has started the containers by itself, as at a reboot, they have the directory without the mount.
// So the service stops them before it starts them. With `restart: always`, Docker would also start a stopped
// container, perhaps while its files are being moved or restored. So a stop changes that to `unless-stopped`.
Result<std::string> compose_unit(const std::string& path) {
  TRY_ASSIGN(const std::string project, canonical_path(path));
  TRY(check_path_fits_unit(project));
  const bool is_file = !std::filesystem::is_directory(project);
  const std::string directory = is_file ? parent_directory(project) : project;
  std::vector<std::string> check = compose_program();
  const std::string compose =
      fmt::format("/usr/bin/env {}{}", fmt::join(check, " "), is_file ? " --file " + unit_word(project) : "");
  if (is_file) check.insert(check.end(), {"--file", project});
  check.insert(check.end(), {"config", "--quiet"});
  TRY(run_tool(in_directory(directory, check)));
  return fmt::format(R"([Unit]
Description=The Compose project in {0}
Wants=docker.service
After=docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
WorkingDirectory={0}
ExecStartPre={1} stop
ExecStart={1} up --detach
ExecStop={1} stop
ExecStop=-/bin/sh -c 'for id in $$("$$@" ps --all --quiet); do docker inspect --format {{{{.HostConfig.RestartPolicy.Name}}}} $$id | grep -vqx always || docker update --restart unless-stopped $$id; done' sh {1}
)",
                     directory, compose);
}

Result<void> check_may_return_files(const ProtectedDirectory& directory) {
  TRY_ASSIGN(const bool is_restoring, real_file_system().exists(directory.storage() + "/restore/deferred"));
  if (is_restoring)
    return make_error(Errc::busy, "databases are still being restored from the backup; see `sluice status`");
  TRY_ASSIGN(const auto discarded,
             empty_if_missing(real_file_system().list(directory.storage() + "/lost+found")));
  if (discarded.empty()) return {};
  return make_error(
      Errc::exists,
      directory.storage() + "/lost+found has data that a failover has discarded; move it away, or remove it");
}

Result<void> ProtectSteps::run(const ProtectPlan& plan) {
  for (const std::string& warning : plan.warnings) print_error("warning: " + warning);
  Result<void> outcome;
  for (std::size_t i = 0; i < plan.steps.size(); ++i) {
    const Step step = plan.steps[i];
    if (a_.is_dry_run) print_line(std::string("would ") + to_string(step));
    const Result<void> done = a_.is_dry_run ? Result<void>() : run(step);
    if (done.has_value()) continue;
    if (i < plan.reversible) {
      print_error(done.error().message);
      print_error("returning to the former state");
      for (const Step back : plan.rollback)
        if (const Result<void> undone = run(back); undone.has_error())
          return with_context(fmt::format("the application may be down; repeat the command, or run {}",
                                          cited_command("sluice unprotect {}", instance_.name)),
                              undone.error());
      return make_error(done.error().code,
                        fmt::format("could not {}; {} is as it was", to_string(step), config_.mountpoint));
    }
    // The data is in its place by then, so the remaining steps are still of use.
    const bool concerns_only_application = step == Step::await_application || step == Step::start_services;
    if (!concerns_only_application)
      return with_context(fmt::format("could not {}", to_string(step)), done.error());
    outcome = done;
  }
  return outcome;
}

Result<void> ProtectSteps::run(Step step) {
  TRY(machine_.announce(step, config_));
  switch (step) {
    case Step::write_configuration:
      return write_configuration();
    case Step::upload:
      return upload();
    case Step::disable_services:
      return systemd_.set_enabled(config_.services, false);
    case Step::stop_node:
      return stop_node();
    case Step::stop_services:
      return stop_services();
    case Step::set_files_aside:
      if (!directory().has_files()) return {};
      TRY(directory().check_unused({}));
      print_line(fmt::format(
          "moving the present files of {} to {}, where they stay until you remove them", config_.mountpoint,
          place_aside_.starts_with(config_.mountpoint + "/") ? config_.data_dir + "/" + kAsideSuffix
                                                             : place_aside_));
      return directory().set_aside(place_aside_);
    case Step::move_files:
      return move_files();
    case Step::restore_settings:
      return restore_settings(a_.restored_settings, instance_.config_dir() + "/replaced-settings");
    case Step::start_node:
      return start_node();
    case Step::await_application:
      return await_application();
    case Step::verify_backup:
      return verify_backup();
    case Step::return_files_from_aside:
      return directory().return_from_aside(place_aside_);
    case Step::return_files:
      return return_files();
    case Step::release_services:
      return release_services();
    case Step::start_services:
      return start_services();
    case Step::forget_instance:
      return forget_instance();
  }
  return {};
}

/// Writes sluice.yml last, because that file makes the instance exist.
Result<void> ProtectSteps::write_configuration() {
  if (!a_.new_config_text.empty()) {
    TRY_ASSIGN(auto stored, read_setup_arguments(instance_.config_dir()));
    if (stored && !a_.application.empty()) {  // for `sluice cluster init --from`
      std::tie(stored->application, stored->environment) = std::tie(a_.application, a_.environment);
      TRY(write_setup_arguments(instance_.config_dir(), *stored));
    }
    return write_text_file(instance_.config_file(), a_.new_config_text, 0600);
  }
  TRY(make_private_directory(instance_.config_dir()));
  TRY(install_key(a_));
  if (a_.has_credentials)
    TRY(write_text_file(instance_.config_dir() + "/credentials", bucket_variables(), 0600));
  if (!a_.compose.empty()) {
    TRY_ASSIGN(const std::string unit, compose_unit(a_.compose));
    TRY(write_unit_file(instance_.unit_dir() + "/" + instance_.compose_service(), unit));
    TRY(systemd_.reload());
  }
  TRY(write_setup_arguments(instance_.config_dir(), a_));
  return write_text_file(instance_.config_file(), node_config(a_, "", NodeKind::single), 0600);
}

// The data stays on this disk, so a failed upload does not stop `unprotect`.
Result<void> ProtectSteps::upload() {
  const auto node = machine_.connect(instance_);
  const auto saved = node.has_value() ? (*node)->save("", std::nullopt, NodeApi::Stores::all) : node.error();
  if (saved.has_error()) print_error("warning: " + saved.error().message);
  return {};
}

Result<void> ProtectSteps::stop_node() {
  TRY_ASSIGN(const Unit before, systemd_.show(instance_.unit()));
  if (const auto node = machine_.connect(instance_); node.has_value() && !config_.lease.elects())
    ignore_error((*node)->limit_last_upload(), "a node that does not answer has nothing to upload");
  TRY(systemd_.run(Systemd::Job::stop, {instance_.unit()}));
  if (!before.is_down() &&
      !value_or(systemd_.show(instance_.unit()), {}, "it is only for a warning").has_succeeded)
    print_error("warning: the backup may lack the last changes");
  // A node that was killed leaves a dead mount.
  const std::string& path = config_.mountpoint;
  if (struct statfs answer{}; is_sluice_mount(path) && ::statfs(path.c_str(), &answer) != 0 &&
                              ::umount2(path.c_str(), UMOUNT_NOFOLLOW | MNT_DETACH) != 0)
    return errno_error("unmount " + path, errno);
  return {};
}

Result<void> ProtectSteps::stop_services() {
  TRY_ASSIGN(const Units guarded, guarded_services(instance_));
  // A stop runs ExecStop only for an active unit, so the unit of a running Compose project starts first.
  const bool has_compose = std::ranges::count(config_.services, instance_.compose_service()) != 0;
  if (has_compose && guarded.empty() && directory().has_files())
    TRY(systemd_.run(Systemd::Job::start, {instance_.compose_service()}));
  TRY(place_aside_.empty() ? unlink_if_exists(real_file_system(), aside_record(instance_))
                           : write_text_file(aside_record(instance_), place_aside_, 0600));

  for (const std::string& name : config_.services) {
    TRY_ASSIGN(const Unit unit, systemd_.show(name));
    // Any member of a cluster must be ready to start the service. One that never was enabled runs all the
    // same.
    const bool is_alone = !config_.lease.elects() && !config_.is_replica();
    const bool follows_systemd =
        is_alone && (unit.is_enabled || find_autostart(unit) == Autostart::while_enabled);
    TRY(write_unit_file(instance_.service_drop_in(name),
                        service_drop_in(name, instance_.unit(),
                                        follows_systemd ? Autostart::while_enabled : Autostart::always)));
  }
  for (const std::string& name : guarded)
    if (std::ranges::count(config_.services, name) == 0)
      TRY(remove_unit_file(instance_.service_drop_in(name)));
  TRY(systemd_.reload());
  return sluice::stop_services(systemd_, config_.services);
}

Result<void> ProtectSteps::move_files() {
  if (path_exists(instance_.node_drop_in())) return {};  // a rollback may find them with the node
  TRY(unlink_if_exists(real_file_system(), aside_record(instance_)));
  TRY(real_file_system().sync_directory(instance_.config_dir()));
  // systemd hides the directories of dynamic users in directories with this name.
  const std::size_t hidden = config_.mountpoint.find("/private/");
  if (hidden != std::string::npos && path_exists(config_.mountpoint.substr(0, hidden)))
    TRY(make_private_directory(config_.mountpoint.substr(0, hidden) + "/private"));
  TRY(real_file_system().make_directories(config_.mountpoint));
  const ProtectedDirectory files = directory();
  TRY(files.check_unused({}));
  TRY(files.move_to_node());
  TRY(backup::choose_later_uploads(real_file_system(), files.storage(), a_.takes_later_uploads));
  if (!files.has_files() || files.has_node_data() || config_.backup.locations.empty()) return {};
  return backup::note_needs_nothing_from(real_file_system(), files.storage(),
                                         config_.backup.locations.front().url());
}

Result<void> ProtectSteps::start_node() {
  const std::string covered_data_dir = directory().covered_data_dir();
  for (const std::string& path : {config_.mountpoint, config_.data_dir}) TRY(check_path_fits_unit(path));
  std::string drop_in =
      fmt::format("# Written by `sluice protect`.\n[Unit]\nRequiresMountsFor={} {}\n[Service]\n",
                  unit_word(config_.mountpoint), unit_word(config_.data_dir));
  if (!covered_data_dir.empty())
    drop_in +=
        fmt::format("ExecStartPre=/bin/sh -c 'mountpoint -q \"$$1\" || mount --bind \"$$0\" \"$$1\"' {} {}\n",
                    unit_word(covered_data_dir), unit_word(config_.data_dir));
  if (!config_.services.empty())
    drop_in += fmt::format("ExecStopPost={} {} --kill {} {}\n", own_program(), kServiceCommand,
                           unit_word(config_.mountpoint), fmt::join(config_.services, " "));
  TRY(write_unit_file(instance_.node_drop_in(), drop_in));
  TRY(systemd_.set_enabled({instance_.unit()}, true));
  if (systemd_.run(Systemd::Job::restart, {instance_.unit()})) return {};
  std::fputs(systemd_.last_log(instance_.unit()).c_str(), stderr);
  return make_error(Errc::io, instance_.unit() + " has not started");
}

Result<void> ProtectSteps::await_application() {
  TRY_ASSIGN(const auto node, machine_.connect(instance_));
  TRY(node->await_application());
  if (config_.has_runner()) print_line("the application is running");
  return {};
}

Result<void> ProtectSteps::verify_backup() {
  print_line(fmt::format(
      "The backup's key is {}. Copy it to another machine now: nothing can be restored without it.",
      config_.backup.key_file));
  TRY_ASSIGN(const auto node, machine_.connect(instance_));
  const Result<bool> is_verified = node->verify_backup();
  if (is_verified.has_error())
    return make_error(is_verified.error().code,
                      is_verified.error().message +
                          ". The node keeps trying; `sluice status` shows when the directory is protected");
  print_line(config_.mountpoint + (*is_verified ? " is protected, and its backup is verified."
                                                : " is mounted, but the backup has no database and no file. "
                                                  "Check that the application keeps its data there."));
  TRY_ASSIGN(const ClusterStatus status, node->cluster());
  const std::vector<std::string> undo =
      undo_command({"", installed_instances(instance_.root).size() > 1 ? instance_.name : "", {}});
  print_line("  It has:               " + data_summary(status));
  print_line("  To check on it:       " + shell_command("sluice status {}", instance_.name));
  print_line("  To undo a mistake:    " + shell_command("{} TIME", undo) +
             ", such as 10 minutes ago, for any time from now on");
  if (a_.compose.empty() && !config_.services.empty())
    print_line("  To undo an update:    " + shell_command("{} update", undo));
  print_line(
      "  On a new machine:     install the application, and repeat this command with --backup-key-file KEY");
  return {};
}

Result<void> ProtectSteps::return_files() {
  if (path_exists(config_.mountpoint))
    TRY(check_may_return_files(directory()));  // the node may have gone on until its stop
  TRY(remove_unit_file(instance_.node_drop_in()));
  TRY(systemd_.set_enabled({instance_.unit()}, false));
  systemd_.reset_failed(instance_.unit());
  return path_exists(config_.mountpoint) ? directory().move_back() : Result<void>();
}

Result<void> ProtectSteps::release_services() {
  TRY_ASSIGN(const Units guarded, guarded_services(instance_));
  for (const std::string& unit : guarded) TRY(remove_unit_file(instance_.service_drop_in(unit)));
  return systemd_.reload();
}

/// Waits only for the first one.
Result<void> ProtectSteps::start_services() {
  TRY(sluice::start_services(systemd_, config_.services));
  return config_.services.empty() ? Result<void>()
                                  : systemd_.run(Systemd::Job::start, {config_.services.front()});
}

/// Keeps the key, because the backup still needs it.
Result<void> ProtectSteps::forget_instance() {
  TRY(remove_unit_file(instance_.unit_dir() + "/" + instance_.compose_service()));
  TRY(unlink_if_exists(real_file_system(), aside_record(instance_)));
  if (path_exists(instance_.config_file()))
    TRY(real_file_system().rename(instance_.config_file(), instance_.config_file() + ".unprotected"));
  return unlink_if_exists(real_file_system(), instance_.config_dir() + "/credentials");
}

}  // namespace sluice::host
