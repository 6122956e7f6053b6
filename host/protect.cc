#include "host/protect.h"

#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <filesystem>

#include "api/alerter.h"
#include "backup/store/keys.h"
#include "backup/store/name_limits.h"
#include "base/command_text.h"
#include "config/environment_file.h"
#include "config/mount_arguments.h"
#include "host/config_merge.h"
#include "host/files.h"
#include "host/protect_steps.h"
#include "host/settings.h"
#include "net/http_server.h"
#include "process/exit_code.h"
#include "process/service_user.h"
#include "process/services.h"
#include "process/settings_files.h"
#include "storage/tree/name_limits.h"

namespace sluice::host {
namespace {

/// I24: the node would refuse the directory, but only after the application has stopped.
Result<void> check_names(const Config& config) {
  storage::StoreOptions options;
  options.local = config.local;
  options.check_stored_name = backup::name_check(config.backup.locations);
  return path_exists(config.mountpoint) ? storage::check_adopted_tree(config.mountpoint, options)
                                        : Result<void>();
}

Error refusal(std::string message) {
  return make_error(Errc::invalid_argument, std::move(message));
}

// ---- The configuration ----

/// systemd keeps the directory of a dynamic user in /var/lib/private, and puts a link in its usual place when
/// the service starts. On a new machine, that link does not exist yet.
Result<std::string> follow_future_link(Machine& machine, const ProtectArguments& a) {
  TRY_ASSIGN(const Unit service, a.services.empty() ? Unit() : machine.systemd().show(a.services.front()));
  for (const std::string& usual :
       service.has_dynamic_user ? service.directories : std::vector<std::string>()) {
    if (!(a.directory + "/").starts_with(usual + "/")) continue;
    if (path_exists(usual))
      return refusal(fmt::format(
          "systemd has not yet moved {} to the place for a dynamic user; start {} once", usual, service.id));
    return std::string(a.directory)
        .insert(a.directory.find('/', std::string_view("/var/").size()), "/private");
  }
  return a.directory;
}

/// Sets the name of the instance that the arguments mean, whether it exists or not, and its directory.
Result<void> choose_instance(Machine& machine, ProtectArguments& a) {
  if (is_plain_name(a.directory) && a.backup.empty() &&
      path_exists(Instance{a.directory, a.root}.config_file())) {
    a.name = a.directory;
    TRY_ASSIGN(const Config config, a.instance().read_config());
    a.directory = config.mountpoint;
    return {};
  }
  std::error_code error;
  const std::string absolute =
      (std::filesystem::absolute(a.directory, error) / "").lexically_normal().parent_path();
  a.directory = value_or(canonical_path(absolute), std::filesystem::weakly_canonical(absolute, error),
                         "it may not exist yet");
  TRY_ASSIGN(a.directory, follow_future_link(machine, a));
  if (const std::optional<Instance> known = find_instance(a.directory, a.root)) {
    if (!a.name.empty() && a.name != known->name)
      return refusal(a.directory + " belongs to the instance " + known->name);
    a.name = known->name;
  }
  SetupArguments named_after = a;
  if (!a.compose.empty())
    named_after.directory = value_or(canonical_path(a.compose), a.compose, "a later check reports it");
  if (std::filesystem::is_regular_file(named_after.directory, error))
    named_after.directory = parent_directory(named_after.directory);
  if (a.name.empty()) a.name = named_after.derive_name();
  return is_plain_name(a.name) ? Result<void>() : refusal("--name needs letters, digits, '-', '_' and '.'");
}

/// Makes the paths of --settings absolute and free of links. On a new machine they may be missing.
Result<void> resolve_settings(ProtectArguments& a) {
  for (std::string& path : a.settings) {
    std::error_code error;
    path =
        (std::filesystem::weakly_canonical(std::filesystem::absolute(path, error), error) / "").parent_path();
    if (path.find(',') != std::string::npos) return refusal("--settings needs a path without a comma");
    if (a.key_file.empty() && !path_exists(path)) return refusal("--settings: " + path + " does not exist");
  }
  TRY(read_local_settings(a.settings));
  return {};
}

/// Completes the arguments for a command. --owner defaults to the directory's owner. Another one is refused
/// if the directory's files stay, because the node changes the owner of only the top directory.
Result<void> resolve_command(ProtectArguments& a) {
  TRY(a.complete_environment());
  if (a.application.empty() && a.owner.empty() && a.environment.empty()) return {};
  if (a.application.empty()) return refusal("--owner and --env need the application's command after `--`");
  if (!a.services.empty() || !a.compose.empty())
    return refusal("name either the application's service or project, or its command");
  const auto earlier = value_or(read_setup_arguments(a.instance().config_dir()), {}, "they are optional");
  if (earlier && a.environment.empty()) a.environment = earlier->environment;
  struct stat st{};
  const bool keeps_directory = a.key_file.empty() && ::stat(a.directory.c_str(), &st) == 0;
  const auto numbers = [](Owner one) { return fmt::format("{}:{}", one.uid, one.gid); };
  const auto configured = value_or(a.instance().read_config(), {}, "a new instance has none").owner;
  const std::string present = numbers(configured.value_or(Owner{st.st_uid, st.st_gid}));
  if (a.owner.empty() && (configured || keeps_directory)) a.owner = present;
  const std::optional<Owner> wanted = find_owner(a.owner);
  if (!wanted) return refusal("--owner must name the user who runs the command, such as www-data");
  std::error_code error;
  const bool has_files = keeps_directory && !std::filesystem::is_empty(a.directory, error);
  if (numbers(*wanted) == present || !(configured || has_files)) return {};
  return refusal(fmt::format("{} belongs to {}; leave out --owner{}", a.directory, present,
                             configured ? "" : ", or first change that with `chown -R`"));
}

/// Refuses what another instance has, and chooses a port that is free.
Result<void> fit_beside_other_instances(ProtectArguments& a) {
  std::set<std::uint16_t> ports;
  for (const Instance& other : installed_instances(a.root)) {
    TRY_ASSIGN(const Config config, other.read_config());
    if ((a.directory + "/").starts_with(config.mountpoint + "/") ||
        config.mountpoint.starts_with(a.directory + "/"))
      return refusal(fmt::format("{} overlaps {}, which the instance {} protects", a.directory,
                                 config.mountpoint, other.name));
    if (std::ranges::find_first_of(a.services, config.services) != a.services.end())
      return refusal("the service belongs to the instance " + other.name +
                     ", and can have only one protected directory");
    if (const auto url = backup::Location::parse(a.backup);
        url && !config.backup.locations.empty() && url->url() == config.backup.locations.front().url())
      return refusal("the instance " + other.name + " uses that folder of the bucket; choose another one");
    ports.insert(value_or(net::parse_host_port(config.listen), {}, "such an instance uses no port").port);
  }
  for (a.port = net::kDefaultNodePort; a.port < net::kDefaultNodePort + 1000; ++a.port) {
    net::HttpServerOptions options;
    options.listen = {"127.0.0.1", a.port};
    if (!ports.contains(a.port) && net::HttpServer::bind(options).has_value()) return {};
  }
  return refusal("no port is free for the node; is the loopback interface up?");
}

Result<void> check_has_units(Systemd& systemd, const Instance& instance, const Config& config) {
  Units units{instance.unit()};
  if (!config.services.empty()) units.push_back(start_check_unit(config.services.front()));
  for (const std::string& name : units) {
    TRY_ASSIGN(const Unit unit, systemd.show(name));
    if (!unit.is_loaded())
      return refusal(
          fmt::format("systemd lacks {}@.service; install Sluice's package, run `install` from its archive, "
                      "or copy that file to {}",
                      name.substr(0, name.find('@')), kUnitDirectory));
  }
  return {};
}

/// Completes the arguments of a new instance, and returns its configuration. Writes nothing.
Result<Config> new_config(ProtectArguments& a) {
  if (!a.compose.empty()) {
    TRY(compose_unit(a.compose));
    TRY_ASSIGN(a.compose, canonical_path(a.compose));
    a.services.push_back(a.instance().compose_service());
  }
  if (a.services.empty() && a.application.empty())
    return refusal(
        "name the application's systemd service with --service, its Compose project with --compose, or its "
        "command after `--`");
  if ((kConfigDirectory + "/").starts_with(a.directory + "/") || a.directory == "/")
    return refusal("name the directory that has only the application's data, such as /var/lib/gitea");
  if (!std::filesystem::is_directory(a.directory) && a.key_file.empty() &&
      (a.application.empty() || path_exists(a.directory)))
    return refusal(a.directory + " is not a directory; to restore a backup there, add --backup-key-file");
  TRY(fit_beside_other_instances(a));
  a.has_credentials = !a.backup.starts_with("file:") && !bucket_variables().empty();
  TRY(check_node_config(a, "", NodeKind::single));
  if (std::getenv("AWS_SESSION_TOKEN") != nullptr && a.has_credentials)
    print_error("warning: AWS_SESSION_TOKEN belongs to credentials that expire, and the backup then stops");
  MountArguments arguments;
  arguments.config_file = a.instance().config_file();
  arguments.config_text = node_config(a, "", NodeKind::single);
  return make_config(std::move(arguments));
}

/// The configuration of an existing instance, with the settings that a repeated command may add. Sets
/// ProtectArguments::new_config_text if that changes it.
Result<Config> amended_config(ProtectArguments& a) {
  TRY_ASSIGN(const Config config, a.instance().read_config());
  const std::string command = config.services.empty() ? a.exec_line() : "";
  if (a.alerts.empty() && a.settings.empty() && command.empty()) return config;
  std::set<std::string> settings(a.settings.begin(), a.settings.end());
  settings.insert(config.settings.begin(), config.settings.end());
  const bool adds_settings = settings.size() > config.settings.size();
  TRY_ASSIGN(const std::string text, read_text_file(a.instance().config_file()));
  MountArguments arguments;
  arguments.config_file = a.instance().config_file();
  arguments.config_text =
      merge_config(text, "",
                   command + alert_lines(a.alerts) +
                       (adds_settings ? settings_line({settings.begin(), settings.end()}) : ""));
  if (arguments.config_text != text) a.new_config_text = *arguments.config_text;
  return make_config(std::move(arguments));
}

/// `config` without the files that Step::write_configuration has yet to write.
Config config_for_checks(Config config, const ProtectArguments& a) {
  if (path_exists(a.instance().config_file())) return config;
  config.backup.credentials_file.clear();  // this process has the variables
  if (!a.key_file.empty() || !path_exists(config.backup.key_file)) config.backup.key_file = a.key_file;
  std::erase(config.services, a.instance().compose_service());
  if (config.services.empty() && a.application.empty()) config.exec.clear();
  return config;
}

/// A repeated command uses the configuration, so it must not ask for anything else.
Result<void> check_agrees(const ProtectArguments& a, const Config& config) {
  const auto has = [](const auto& all, const auto& some) {
    return std::ranges::all_of(some, [&all](const auto& one) { return std::ranges::count(all, one) != 0; });
  };
  storage::LocalPatterns local;
  if (const auto mistake = parse_patterns(fmt::format("{}", fmt::join(a.local, ",")), local))
    return refusal("--local: " + *mistake);
  if (a.directory != config.mountpoint)
    return refusal(fmt::format("the instance {} protects {}; choose another --name, or run {}", a.name,
                               config.mountpoint, cited_command("sluice unprotect {}", a.name)));
  const std::string text = value_or(read_text_file(a.instance().config_file()), retention_lines(a.retention),
                                    "a new instance gets these lines");
  const bool has_retention = std::ranges::all_of(a.retention, [&text](const auto& one) {
    return text.find(retention_lines({one})) != std::string::npos;
  });
  const bool has_compose = a.compose.empty() || has(config.services, Units{a.instance().compose_service()});
  if ((a.backup.empty() || a.backup == config.backup.first_url) && has(config.services, a.services) &&
      has_retention && has_compose && has(config.local.patterns, local.patterns) &&
      config.health_check.ends_with(a.health_check) && (a.application.empty() || config.services.empty()))
    return {};
  return refusal(fmt::format("{} has other settings; edit that file and run {}, or {} first",
                             a.instance().config_file(), cited_command("sluice protect {}", a.name),
                             cited_command("sluice unprotect {}", a.name)));
}

// ---- Observing ----

/// The facts that need neither the network nor a look at every file.
Result<ProtectFacts> observe_instance(Machine& machine, const Instance& instance, const Config& config) {
  const ProtectedDirectory directory(config.mountpoint, config.data_dir);
  TRY_ASSIGN(const Units guarded, guarded_services(instance));
  TRY_ASSIGN(const Unit node, machine.systemd().show(instance.unit()));
  TRY_ASSIGN(const Unit service,
             config.services.empty() ? Unit() : machine.systemd().show(config.services.front()));
  ProtectFacts facts{instance.name, config.mountpoint};
  if (!config.backup.locations.empty()) facts.backup_url = config.backup.locations.front().url();
  facts.stage = path_exists(instance.node_drop_in()) ? Stage::installed
                : guarded.empty()                    ? Stage::plain
                                                     : Stage::moving;
  // Without this check, a disk that is not mounted would pass for an empty directory.
  if (facts.stage == Stage::installed && !path_exists(directory.storage() + "/fs"))
    return refusal(fmt::format(
        "the files of {} are missing; mount their disk. If it is lost, remove {}, and run "
        "{} to restore the backup",
        config.mountpoint, instance.node_drop_in(), cited_command("sluice protect {}", instance.name)));
  facts.is_configured = path_exists(instance.config_file());
  facts.is_member = config.lease.elects();
  facts.is_alone = !config.lease.elects() && !config.is_replica();
  facts.has_services = !config.services.empty();
  facts.has_files = directory.has_files();
  facts.has_node_data = directory.has_node_data();
  // A Compose project runs before its unit does.
  const bool is_compose = facts.has_services && config.services.front() == instance.compose_service();
  facts.service_runs = service.state == Unit::State::active || (is_compose && facts.has_files);
  facts.service_is_disabled = service.is_disabled;
  facts.service_exists = service.is_loaded();
  facts.lacks_service_user = !service.user.empty() && !service.has_dynamic_user &&
                             !parse_integer<uid_t>(service.user) && !find_owner(service.user);
  facts.node_is_starting = node.state == Unit::State::activating;
  facts.node_runs = node.state == Unit::State::active;
  if (const std::optional<Owner> user = service_user(service))
    facts.service_user = fmt::format("{}:{}", user->uid, user->gid);
  return facts;
}

/// Before the first change of a directory.
Result<void> observe_plain_directory(Machine& machine, const ProtectArguments& a, const Config& config,
                                     ProtectFacts& facts) {
  const ProtectedDirectory directory(config.mountpoint, config.data_dir);
  const Config checked = config_for_checks(config, a);
  // The data's disk can outlive its machine, and then has changes that the backup lacks.
  if (facts.was_given_key && directory.has_only_node_data())
    print_line(fmt::format("{} has the data of an earlier machine; using that instead of the backup",
                           directory.storage()));
  else if (facts.has_services || !a.application.empty())
    TRY(directory.check_is_new());
  if (struct statvfs disk{}; ::statvfs(config.mountpoint.c_str(), &disk) == 0)
    facts.free_bytes = disk.f_bavail * disk.f_frsize;
  TRY(machine.check_node(checked));
  TRY_ASSIGN(facts.has_backup, facts.backup_url.empty() ? false : machine.has_backup(checked));
  TRY(check_names(config));
  TRY_ASSIGN(facts.survey, survey_directory(config.mountpoint, directory));
  facts.enforces_selinux =
      value_or(read_text_file(a.root + "/sys/fs/selinux/enforce"), "", "most machines have no SELinux")
          .starts_with('1');
  TRY(plan_protect(facts));  // its refusals say more than the errors of a missing key below
  TRY(machine.check_network(checked));
  if (facts.has_backup && facts.is_alone && !facts.has_node_data) TRY(machine.check_owner_has_ended(checked));
  return path_exists(config.mountpoint) ? directory.check_unused(config.services) : Result<void>();
}

/// Before a restart with a changed configuration. A single server must restart even without its bucket.
Result<void> observe_installed_node(Machine& machine, const Instance& instance, const Config& config,
                                    ProtectFacts& facts) {
  if (!facts.node_is_starting)
    TRY(machine.check_node(config));  // otherwise it would take the node for another program
  if (!facts.is_member || !facts.node_runs) return {};
  TRY_ASSIGN(const auto node, machine.connect(instance));
  TRY_ASSIGN(const NodeDescription running, node->describe());
  if (running.takes_part_in_elections) return {};
  TRY(machine.check_network(config));
  for (const std::string& url : config.lease.members)
    if (url != config.advertise_url) facts.new_members.push_back({url, machine.service_user_of(url, config)});
  return {};
}

/// Returns true if the user wants the uploads after the last restore point.
Result<bool> choose_state(Machine& machine, const ProtectArguments& a, const Config& config) {
  TRY_ASSIGN(const auto point_ms, machine.point_before_later_uploads(config_for_checks(config, a)));
  if (!point_ms) return false;
  print_line(fmt::format(
      "The last complete state is of {}. The backup has later commits, which may refer to files that never "
      "arrived. It keeps both states.",
      format_utc(*point_ms)));
  return !a.is_confirmed && !a.is_dry_run && ask_user("Start with the later commits?") == true;
}

}  // namespace

Result<void> protect(Machine& machine, ProtectArguments a) {
  a.root = machine.root();
  TRY(choose_instance(machine, a));
  TRY(resolve_settings(a));
  TRY(resolve_command(a));
  const Instance instance = a.instance();
  TRY_ASSIGN(const Config config, path_exists(instance.config_file()) ? amended_config(a) : new_config(a));
  TRY(check_has_units(machine.systemd(), instance, config));
  TRY(check_agrees(a, config));
  TRY(check_heartbeat_is_unshared(config.alerts.heartbeat_url, instance.config_file(), a.root));
  if (!a.key_file.empty()) {
    TRY(backup::read_key_file(a.key_file));
    a.key_file = std::filesystem::absolute(a.key_file);  // a pipe has no canonical path
  }
  if (::chdir("/") != 0) return errno_error("chdir", errno);

  print_line("checking the machine, the directory and the backup");
  TRY_ASSIGN(ProtectFacts facts, observe_instance(machine, instance, config));
  facts.is_configured = facts.is_configured && a.new_config_text.empty();
  facts.was_given_key = !a.key_file.empty();
  facts.was_given_url = !a.backup.empty();
  facts.is_setting_aside = facts.stage == Stage::moving && path_exists(aside_record(instance));
  // An interrupted command has checked everything, and the application is down until its work is finished.
  if (facts.stage == Stage::plain) TRY(observe_plain_directory(machine, a, config, facts));
  if (facts.stage == Stage::installed) TRY(observe_installed_node(machine, instance, config, facts));
  if (facts.was_given_key && facts.is_alone && facts.stage != Stage::installed) {
    TRY_ASSIGN(backup::Settings stored, machine.stored_settings(config_for_checks(config, a)));
    TRY_ASSIGN(a.restored_settings,
               choose_settings(std::move(stored), config.settings, a.is_confirmed || a.is_dry_run));
    if (a.is_dry_run)
      for (const auto& [path, file] : a.restored_settings.files) print_line("would restore " + path);
    facts.restores_settings = !a.restored_settings.files.empty();
  }
  TRY_ASSIGN(const ProtectPlan plan, plan_protect(facts));
  // A receiver that has never been called raises no alarm. An interrupted command needs no network.
  if (!facts.is_configured && facts.stage != Stage::moving && !a.is_dry_run) {
    if (a.alerts.contains("heartbeat-url")) TRY(try_heartbeat(config.alerts.heartbeat_url));
    if (a.alerts.contains("alert-command")) TRY(try_alert_command(config.alerts.command));
  }

  std::string place_aside;
  if (std::ranges::count(plan.steps, Step::set_files_aside) != 0) {
    TRY_ASSIGN(place_aside,
               facts.is_setting_aside
                   ? read_text_file(aside_record(instance))
                   : ProtectedDirectory(config.mountpoint, config.data_dir).choose_place_aside());
  }
  if (facts.has_backup && !facts.has_node_data && facts.is_alone) {
    TRY_ASSIGN(a.takes_later_uploads, choose_state(machine, a, config));
    print_line(fmt::format("the data will come from the latest {} in {}",
                           a.takes_later_uploads ? "uploads" : "state", facts.backup_url));
  }
  TRY(ProtectSteps(machine, a, config, place_aside).run(plan));
  if (!facts.is_alone && !a.is_dry_run)
    print_line(fmt::format("This node has started. Once all have, {} shows the primary.",
                           cited_command("sluice status {}", instance.name)));
  if (config.is_replica()) return {};
  if (a.settings.empty() && config.settings.empty() && facts.has_services) {
    const Unit service =
        value_or(machine.systemd().show(config.services.front()), {}, "it is only for a suggestion");
    if (const auto found = suggest_settings(service, a.compose, config.mountpoint); !found.empty())
      print_line(
          fmt::format("The backup lacks the application's settings, which may have keys to its data. To add "
                      "them, repeat this command with {}",
                      repeated_option("--settings", found)));
  }
  if (!a.is_dry_run)
    print_line(describe_alerts(config.alerts,
                               cited_command("sluice protect {} --heartbeat-url URL", instance.name)));
  return {};
}

Result<void> unprotect(Machine& machine, const std::string& name_or_path, bool is_dry_run) {
  const std::optional<Instance> instance = find_instance(name_or_path, machine.root());
  if (!instance) return refusal(name_or_path + " is not protected; `sluice status` lists the instances");
  TRY_ASSIGN(const Config config, instance->read_config());
  if (::chdir("/") != 0) return errno_error("chdir", errno);
  const ProtectedDirectory directory(config.mountpoint, config.data_dir);
  if (const auto aside = read_text_file(aside_record(*instance));
      aside && !is_dry_run)  // `protect` was interrupted
    TRY(directory.return_from_aside(*aside));
  TRY_ASSIGN(const ProtectFacts facts, observe_instance(machine, *instance, config));
  TRY(check_may_return_files(directory));
  if (const auto node = machine.connect(*instance);
      node.has_value() && facts.is_alone &&
      value_or((*node)->describe(), {}, "a node that is down cannot tell").is_half_restored)
    return refusal("an undo or a restore has not finished; see `sluice status`");
  if (facts.stage == Stage::installed && is_sluice_mount(config.mountpoint)) {
    Units own = config.services;
    own.push_back(instance->unit());
    TRY(directory.check_unused(own));
  }

  ProtectArguments a;
  a.name = instance->name;
  a.root = instance->root;
  a.is_dry_run = is_dry_run;
  TRY(ProtectSteps(machine, a, config, "").run(plan_unprotect(facts)));
  if (is_dry_run) return {};
  print_line(config.mountpoint + " is a plain directory again.");
  if (!facts.has_services) print_line("Sluice no longer runs the application.");
  for (const std::string& aside : directory.places_aside())
    print_line("Files that `sluice protect` has set aside are in " + aside + ".");
  print_line(
      fmt::format("The backup stays in its bucket. To restore it, you need {}.", config.backup.key_file));
  if (!facts.is_alone)
    print_line(
        "The application is disabled here. Unprotect the primary last, and enable the application only "
        "there.");
  return {};
}

}  // namespace sluice::host
