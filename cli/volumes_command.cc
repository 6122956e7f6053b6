// `sluice volumes` (decision 0052).
#include <unistd.h>

#include <CLI/CLI.hpp>

#include "api/alerter.h"
#include "base/os.h"
#include "cli/certificate_files.h"
#include "cli/client_support.h"
#include "cli/setup_options.h"
#include "config/environment_file.h"
#include "host/volume_uses.h"
#include "process/table.h"
#include "server/doctor/checks.h"
#include "server/roles/volume_files.h"
#include "volumes/catalog.h"
#include "volumes/service.h"

namespace sluice::cli {
namespace {

struct VolumeArguments : volumes::VolumeServiceOptions {
  std::string name;
  std::string backup;
  std::string key_file;
  std::string sync;
  host::RetentionArguments retention;
  host::AlertArguments alerts;
  bool has_failover = false;
  bool is_forced = false;
};

constexpr const char* kVolumeUnit = "sluice-volumes.service";

std::string host_config_text(const VolumeArguments& a, const std::string& key_file,
                             const std::string& credentials_file) {
  std::string text =
      "# The settings of all volumes on this machine. An edit applies to each volume at its next mount.\n";
  text += "backup:\n" + host::yaml_line("  url", a.backup) + host::yaml_line("  key-file", key_file) +
          host::yaml_line("  credentials-file", credentials_file);
  text += host::retention_lines(a.retention) + host::alert_lines(a.alerts) + host::yaml_line("sync", a.sync);
  if (a.has_failover)
    text +=
        "lease:\n  ttl: 30s  # without this, a volume stays on its machine until `sluice volumes "
        "take-over`\n";
  return text;
}

/// Writes the files of the configuration into `directory`, and tries them with the bucket and this machine.
/// The bucket must not have the volumes `moving` yet.
Result<void> write_and_check(const VolumeArguments& a, const std::string& key, const std::string& credentials,
                             const std::string& directory, const std::vector<std::string>& moving = {}) {
  const std::string base = directory + "/volumes";
  TRY(host::write_text_file(base + ".key", key, 0600));
  if (!credentials.empty()) TRY(host::write_text_file(base + ".credentials", credentials, 0600));
  TRY(host::write_text_file(
      base + ".yml", host_config_text(a, base + ".key", credentials.empty() ? "" : base + ".credentials"),
      0600));
  const volumes::VolumeHost host{base + ".yml"};
  TRY_ASSIGN(const Config config, host.node_config("any", 1));
  for (const server::Finding& finding : server::check_machine(config))
    if (finding.level == server::Finding::Level::error)
      return make_error(Errc::invalid_argument, finding.subject + ": " + finding.message);
  TRY(use_credentials_file(config.backup.credentials_file));
  TRY_ASSIGN(const volumes::VolumeCatalog catalog, volumes::VolumeCatalog::open(host));
  for (const std::string& name : moving) {
    TRY_ASSIGN(const bool is_taken, catalog.has_volume(name));
    if (is_taken)
      return make_error(Errc::exists,
                        "that folder has another volume " + name + "; choose a new folder in the bucket");
  }
  return catalog.join();
}

/// A machine learns that another has taken its volume only when it asks the bucket. False if that does not
/// answer, because the loss of the bucket may be the reason for choosing another.
bool has_moved_away(const volumes::VolumeHost& host, const std::string& name) {
  const auto find_holder = [&]() -> Result<std::string> {
    TRY_ASSIGN(const volumes::VolumeCatalog catalog, volumes::VolumeCatalog::open(host));
    TRY_ASSIGN(const unsigned generation, catalog.current_generation(name));
    return catalog.last_other_holder(name, generation);
  };
  const Result<std::string> holder = find_holder();
  if (holder.has_error())
    print_error(fmt::format("the former bucket cannot say whether another machine has newer data of {}: {}",
                            name, holder.error().message));
  return holder.has_value() && !holder->empty();
}

/// The volumes with data on this machine. Fails unless all can get a new backup in another bucket.
Result<std::vector<std::string>> find_volumes_to_move(const volumes::VolumeHost& host) {
  TRY_ASSIGN(const auto entries, empty_if_missing(real_file_system().list(host.directory)));
  std::vector<std::string> names;
  for (const auto& [name, is_directory] : entries) {
    if (name.starts_with('.') || !host::path_exists(host.data_dir_of(name))) continue;
    if (!host::find_volume_uses(host.mountpoint_of(name)).working.empty())
      return make_error(Errc::in_use, "stop the containers of " + name + " before you choose another bucket");
    if (!host::path_exists(host.data_dir_of(name) + server::VolumeFiles::kLease) ||
        has_moved_away(host, name))
      return make_error(
          Errc::in_use,
          fmt::format("another machine may have newer data of {}. Before you choose another bucket, remove "
                      "the volume here, or run its container here without --failover",
                      name));
    names.push_back(name);
  }
  return names;
}

Result<void> install_volumes(VolumeArguments a) {
  const std::unique_ptr<Systemd> systemd = real_systemd();
  if (::geteuid() != 0 ||
      !value_or(systemd->show(kVolumeUnit), {}, "the command is then refused").is_loaded())
    return make_error(Errc::invalid_argument,
                      "this command needs root, systemd and Sluice's package; elsewhere, run `sluice volumes "
                      "serve` yourself");
  const std::string installed_key = host::kConfigDirectory + "/volumes.key";
  const Result<Config> before = a.host.shared_config();
  TRY_ASSIGN(const backup::Location location, backup::Location::parse(a.backup));
  // A repetition, as for another bucket, must not end the alerts.
  const AlertConfig former = before.has_value() ? before->alerts : AlertConfig();
  const AlertConfig alerts{
      .heartbeat_url = a.alerts.try_emplace("heartbeat-url", former.heartbeat_url).first->second,
      .command = a.alerts.try_emplace("alert-command", former.command).first->second};
  TRY(host::check_heartbeat_is_unshared(alerts.heartbeat_url, a.host.config_file));
  if (alerts.heartbeat_url != former.heartbeat_url) TRY(try_heartbeat(alerts.heartbeat_url));
  if (alerts.command != former.command) TRY(try_alert_command(alerts.command));
  std::vector<std::string> moving;
  if (before.has_value() &&
      volumes::bucket_of(before->backup.locations.front()) != volumes::bucket_of(location)) {
    TRY_ASSIGN(moving, find_volumes_to_move(a.host));
  }

  TRY(real_file_system().make_directories(host::kConfigDirectory));
  if (a.key_file.empty() && !host::path_exists(installed_key))
    TRY(backup::generate_key(installed_key, backup::KeyFile::create));
  TRY_ASSIGN(const std::string key, read_text_file(a.key_file.empty() ? installed_key : a.key_file));
  std::string credentials = bucket_variables();
  if (credentials.empty()) {
    TRY_ASSIGN(credentials,
               empty_if_missing(read_text_file(host::kConfigDirectory + "/volumes.credentials")));
  }
  // A trial in another directory keeps a mistake from replacing a configuration that works.
  const std::string trial = "/run/sluice-volumes-install";
  TRY(host::make_private_directory(trial));
  const Result<void> tried = write_and_check(a, key, credentials, trial, moving);
  for (const char* file : {"/volumes.key", "/volumes.credentials", "/volumes.yml"})
    ::unlink((trial + file).c_str());
  TRY(tried);
  if (const auto earlier = read_text_file(installed_key);
      before.has_value() && earlier && *earlier != key)  // another backup may need it
    TRY(host::write_text_file(fmt::format("{}.{}", installed_key, system_clock().wall_ms()), *earlier, 0600));
  TRY(write_and_check(a, key, credentials, host::kConfigDirectory));

  const std::string podman = "/etc/containers/containers.conf.d";
  TRY(real_file_system().make_directories(podman));
  TRY(host::write_text_file(
      podman + "/sluice.conf",
      fmt::format("[engine]\nvolume_plugin_timeout = 120\n[engine.volume_plugins]\nsluice = \"{}\"\n",
                  a.socket),
      0644));
  // Swarm gives a task only to a machine that has loaded the driver, which dockerd does at its first use.
  const std::string docker = host::kUnitDirectory + "/docker.service.d";
  TRY(real_file_system().make_directories(docker));
  TRY(host::write_text_file(
      docker + "/sluice-volumes.conf",
      "# Lets Swarm see the volume driver.\n[Service]\nExecStartPost=-/usr/bin/env docker "
      "volume ls --quiet\n",
      0644));
  TRY(systemd->set_enabled({kVolumeUnit}, true));
  TRY(systemd->run(Systemd::Job::restart, {kVolumeUnit}));
  ignore_error(run_tool({"docker", "volume", "ls"}, std::chrono::seconds(30)), "Docker may not be installed");
  print_line("Docker and Podman now have the volume driver `sluice`.");
  print_line(
      a.has_failover
          ? "A volume moves to whichever machine starts its container. Writes stop while the bucket is down."
          : "A volume stays on this machine until `sluice volumes take-over` moves it.");
  if (!moving.empty())
    print_line(
        "The volumes are being uploaded to the new bucket. Their history stays in the former one. Keep that "
        "until `sluice restore` can read each volume from the new one.");
  print_line("Copy " + installed_key + " to a safe place: no other machine can read the backups without it.");
  print_line(host::describe_alerts(alerts, "`sluice volumes install ... --heartbeat-url URL`"));
  return {};
}

/// Calls `work` with the catalog, and with the volume's current generation.
Result<void> with_catalog(const VolumeArguments& a,
                          FunctionRef<Result<void>(const volumes::VolumeCatalog&, unsigned)> work) {
  TRY(volumes::check_volume_name(a.name));
  TRY_ASSIGN(const Config shared, a.host.shared_config());
  TRY(use_credentials_file(shared.backup.credentials_file));
  TRY_ASSIGN(const volumes::VolumeCatalog catalog, volumes::VolumeCatalog::open(a.host));
  TRY_ASSIGN(const unsigned generation, catalog.current_generation(a.name));
  return work(catalog, generation);
}

Result<void> take_over_volume(const VolumeArguments& a) {
  return with_catalog(a, [&a](const volumes::VolumeCatalog& catalog, unsigned generation) -> Result<void> {
    TRY_ASSIGN(const std::string holder,
               catalog.other_holder(a.name, generation, volumes::VolumeCatalog::Expiry::ignored));
    if (holder.empty())
      return make_error(Errc::not_found, "no other machine has a volume " + a.name +
                                             "; check the name, or just start its container");
    std::optional<std::uint64_t> last_size;
    const auto report = [&](std::uint64_t size) {
      if (!last_size)
        print_line(
            fmt::format("waiting until {0} has stopped the volume's containers, and has uploaded everything. "
                        "If {0} is lost, press Ctrl-C and add --force",
                        holder));
      else if (size != *last_size)
        print_line(fmt::format("{} is uploading; the backup has {} now", holder,
                               human_bytes(static_cast<double>(size))));
      last_size = size;
      std::fflush(stdout);
    };
    if (!a.is_forced) TRY(catalog.await_handing_back(a.name, generation, report));
    print_line(fmt::format("taking {} from {}, which takes half a minute{}", a.name, holder,
                           a.is_forced ? "; changes that it has not uploaded stay there" : ""));
    std::fflush(stdout);
    TRY(catalog.take_over(a.name, generation));
    print_line("the volume is free; start its container here now, before the other machine can take it back");
    return {};
  });
}

Result<void> remove_volume(const VolumeArguments& a) {
  return with_catalog(a, [&a](const volumes::VolumeCatalog& catalog, unsigned generation) -> Result<void> {
    if (!a.is_forced && host::path_exists(a.host.directory_of(a.name)))
      return make_error(Errc::in_use,
                        "this machine has the volume; use `docker volume rm` or `podman volume rm`");
    TRY_ASSIGN(const std::string holder,
               a.is_forced
                   ? std::string()
                   : catalog.other_holder(a.name, generation, volumes::VolumeCatalog::Expiry::awaited));
    if (!holder.empty())
      return make_error(Errc::in_use, holder + " has the volume; remove it there, or add --force");
    return catalog.mark_removed(a.name, generation);
  });
}

Result<void> serve_until_exit(const VolumeArguments& a) {
  const Result<void> served = volumes::serve_volumes(a);
  std::_Exit(served.has_value() ? kExitOk : report_failure(served.error()));
}

}  // namespace

void add_volumes_commands(CLI::App& app, Command& selected) {
  CLI::App* const volumes = app.add_subcommand(
      "volumes", "Give Docker and Podman volumes that are backed up, and move with their containers");
  volumes->require_subcommand(1);
  const auto a = std::make_shared<VolumeArguments>();
  const auto add = [&](const char* name, const char* help, auto run) {
    CLI::App* const command = volumes->add_subcommand(name, help);
    on_selected(command, a, selected, run);
    return command;
  };
  CLI::App* const setup =
      add("install", "Set up the volume driver `sluice` on this machine", install_volumes);
  setup
      ->add_option("--backup", a->backup,
                   "the folder of a bucket for all volumes; the credentials come from the environment")
      ->type_name("URL")
      ->required();
  setup
      ->add_option("--backup-key-file", a->key_file,
                   "another machine's /etc/sluice/volumes.key, to share its volumes")
      ->type_name("FILE");
  setup->add_flag(
      "--failover", a->has_failover,
      "move a volume to whichever machine starts its container; writes then stop while the bucket is down");
  add_retention_options(setup, a->retention);
  add_alert_options(setup, a->alerts);
  setup->add_option("--sync", a->sync, "backup makes each commit wait for its upload (default async)")
      ->type_name("async|backup");

  CLI::App* const take_over =
      add("take-over", "Move a volume here, once its machine has uploaded everything", take_over_volume);
  CLI::App* const remove =
      add("remove", "Make the next volume with this name start empty; the backup stays", remove_volume);
  take_over->add_flag("--force", a->is_forced,
                      "do not wait for the other machine; changes that it has not uploaded are left behind");
  remove->add_flag("--force", a->is_forced, "also if another machine has the volume");
  for (CLI::App* const command : {take_over, remove})
    command->add_option("NAME", a->name, "the volume's name")->required();

  CLI::App* const serve = add("serve", "Run the service; sluice-volumes.service does this", serve_until_exit);
  serve
      ->add_option("--dir", a->host.directory,
                   "the volumes' data and mounts (default " + host::kVolumeDirectory + ")")
      ->type_name("DIR");
  serve->add_option("--socket", a->socket, "for the engine (default " + a->socket + ")")->type_name("PATH");
  serve
      ->add_option("--metrics-listen", a->metrics_address,
                   "serve all volumes' /metrics there, to anybody (variable SLUICE_METRICS_LISTEN)")
      ->envname("SLUICE_METRICS_LISTEN")
      ->type_name("HOST:PORT");
  serve->add_flag("--stop-volumes", a->stops_volumes,
                  "at a stop, also end the volumes that are in use; for a service in a container");
  for (CLI::App* const command : {take_over, remove, serve})
    command
        ->add_option("--config", a->host.config_file,
                     "the settings of all volumes (default " + a->host.config_file + ")")
        ->type_name("FILE");
}

}  // namespace sluice::cli
