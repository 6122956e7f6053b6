// `sluice protect` and `sluice unprotect` (decision 0051).
//
// Two files show how far a directory is protected, so that either command can continue after an interruption:
//
//   service drop-in   node drop-in   the files are             what can start
//   missing           missing        in the directory          the service
//   exists            missing        in either place           nothing
//   exists            exists         in the data directory     the node, which starts the service
#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <boost/json.hpp>
#include <csignal>
#include <filesystem>
#include <thread>

#include "base/os.h"
#include "cli/application_commands.h"
#include "cli/backup_support.h"
#include "cli/certificate_files.h"
#include "cli/setup_options.h"
#include "config/environment_file.h"
#include "fuse/mount/mount_point.h"
#include "host/local_node.h"
#include "host/protected_directory.h"
#include "net/http_server.h"
#include "process/services.h"
#include "server/doctor/checks.h"
#include "server/overview/cluster_table.h"

namespace sluice::cli {
namespace {

struct ProtectArguments : host::SetupArguments {
  std::string compose;  ///< the project's directory or file
  std::string key_file;
};

Error refusal(std::string message) {
  return make_error(Errc::invalid_argument, std::move(message));
}

void print_step(const std::string& text) {
  print_line(text);
  std::fflush(stdout);
}

void report_interruption(int) {
  constexpr std::string_view kText =
      "\nsluice: interrupted; the application may not start until you finish `sluice protect` or `sluice "
      "unprotect`\n";
  (void)::write(STDERR_FILENO, kText.data(), kText.size());
  ::_exit(kExitFailure);
}

/// Returns a lock that keeps other such commands out.
Result<UniqueFd> lock_instances() {
  if (::geteuid() != 0 || !host::path_exists("/run/systemd/system"))
    return refusal("this command needs root and systemd; in a container, use `sluice mount` instead");
  TRY(real_file_system().make_directories(host::kConfigDirectory));
  UniqueFd lock(::open(host::kConfigDirectory.c_str(), O_RDONLY | O_CLOEXEC));
  if (::flock(lock.get(), LOCK_EX | LOCK_NB) == 0) return lock;
  return make_error(Errc::in_use, "another `sluice protect` or `sluice unprotect` is running; wait for it");
}

Result<Config> read_instance_config(const host::Instance& instance) {
  MountArguments arguments;
  arguments.config_file = instance.config_file();
  const Result<Config> made = make_config(arguments);
  if (made.has_error()) return refusal(made.error().message.substr(0, made.error().message.find('\n')));
  const Config& config = *made;
  if (config.data_dir != instance.data_dir())
    return refusal(fmt::format("data.dir in {} must stay {}; to move the data, unprotect it first",
                               instance.config_file(), instance.data_dir()));
  if (config.name != instance.name)
    return refusal(instance.config_file() + " needs the line `name: " + instance.name + "`");
  // The application's user may own a parent directory, and could put a link to any other directory there.
  if (const std::string real =
          value_or(fuse::resolve_mount_point(config.mountpoint), config.mountpoint, "it may not exist yet");
      real != config.mountpoint)
    return refusal(
        fmt::format("{} leads through a symbolic link to {}; if that is right, write it as fuse.dir in {}",
                    config.mountpoint, real, instance.config_file()));
  return config;
}

/// The instance with this name, or with this directory.
std::optional<host::Instance> find_instance(const std::string& name_or_path) {
  const std::string path =
      value_or(fuse::resolve_mount_point(name_or_path), name_or_path, "it may be a name");
  for (const host::Instance& instance : host::installed_instances()) {
    const Result<Config> config = read_instance_config(instance);
    if (instance.name == name_or_path || (config.has_value() && config->mountpoint == path)) return instance;
  }
  return std::nullopt;
}

Result<ApiClient> client_of(const host::Instance& instance) {
  NodeArguments arguments;
  arguments.instance = instance.name;
  return make_client(arguments);
}

Result<void> write_unit_file(const std::string& path, const std::string& text) {
  TRY(real_file_system().make_directories(parent_directory(path)));
  TRY(real_file_system().sync_directory(host::kUnitDirectory));
  return host::write_text_file(path, text, 0644);
}

Result<void> remove_unit_file(const std::string& path) {
  if (!host::path_exists(path)) return {};
  TRY(real_file_system().unlink(path));
  TRY(real_file_system().sync_directory(parent_directory(path)));
  ::rmdir(parent_directory(path).c_str());  // unless it has other files
  return {};
}

/// The services that have the instance's drop-in. The configuration may name others by now.
Result<Units> guarded_services(const host::Instance& instance) {
  TRY_ASSIGN(const auto entries, empty_if_missing(real_file_system().list(host::kUnitDirectory)));
  Units units;
  for (const DirEntry& entry : entries) {
    const std::string unit = entry.name.substr(0, entry.name.rfind(".d"));
    if (unit != entry.name && host::path_exists(instance.service_drop_in(unit))) units.push_back(unit);
  }
  return units;
}

// ---- The configuration ----

/// Refuses what another instance has, and chooses a port that is free.
Result<void> fit_beside_other_instances(ProtectArguments& a) {
  std::set<std::uint16_t> ports;
  for (const host::Instance& other : host::installed_instances()) {
    TRY_ASSIGN(const Config config, read_instance_config(other));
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

/// Uses the key that the user has given, or else that of an earlier attempt, or else a new one.
Result<void> install_key(const ProtectArguments& a) {
  const std::string path = a.instance().config_dir() + "/backup.key";
  if (a.key_file.empty()) {
    if (!host::path_exists(path)) TRY(backup::generate_key(path, backup::KeyFile::create));
    return {};
  }
  TRY(backup::read_key_file(a.key_file));
  TRY_ASSIGN(const std::string key, host::read_text_file(a.key_file));
  if (const auto earlier = host::read_text_file(path);
      earlier && *earlier != key)  // another backup may need it
    TRY(host::write_text_file(fmt::format("{}.{}", path, system_clock().wall_ms()), *earlier, 0600));
  return host::write_text_file(path, key, 0600);
}

// If Docker has started the containers by itself, as at a reboot, they have the directory without the mount.
// So the service stops them before it starts them. With `restart: always`, Docker would also start a stopped
// container, perhaps while its files are being moved or restored. So a stop changes that to `unless-stopped`.
Result<void> install_compose_service(const ProtectArguments& a) {
  TRY_ASSIGN(const std::string project, canonical_path(a.compose));
  const bool is_file = !std::filesystem::is_directory(project);
  const std::string compose =
      std::string("/usr/bin/env ") +
      (run_tool({"docker", "compose", "version"}) ? "docker compose" : "docker-compose") +
      (is_file ? " --file \"" + project + "\"" : "");
  const std::string directory = is_file ? parent_directory(project) : project;
  TRY(run_tool({"sh", "-c", "cd \"$0\" && " + compose + " config --quiet", directory}));
  TRY(write_unit_file(host::kUnitDirectory + "/" + a.instance().compose_service(),
                      fmt::format(R"([Unit]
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
ExecStop=-/bin/sh -c 'for id in $$({1} ps --all --quiet); do docker inspect --format {{{{.HostConfig.RestartPolicy.Name}}}} $$id | grep -vqx always || docker update --restart unless-stopped $$id; done'
)",
                                  directory, compose)));
  return systemctl({"daemon-reload"});
}

Result<bool> has_backup_data(const std::string& url) {
  TRY_ASSIGN(const backup::Location location, backup::Location::parse(url));
  TRY_ASSIGN(const auto store, backup::open_store(location, kCommandAttempts));
  const auto directories = store->list_directories("");
  if (directories.has_error() && (location.bucket.empty() || directories.error().code == Errc::not_found))
    return false;  // check_services() reports it if the store cannot be created
  if (directories.has_error()) return with_context(location.url(), directories.error());
  return std::ranges::any_of(
      *directories, [](const std::string& name) { return name + "/" != backup::kInternalDirectory; });
}

/// Writes the files of a new instance, and its sluice.yml last.
Result<void> create_instance(ProtectArguments& a) {
  if (!a.compose.empty()) a.services.push_back(a.instance().compose_service());
  if (a.services.empty())
    return refusal(
        "name the application's systemd service with --service, or its Compose project with --compose");
  if ((host::kConfigDirectory + "/").starts_with(a.directory + "/") || a.directory == "/")
    return refusal("name the directory that has only the application's data, such as /var/lib/gitea");
  if (value_or(show_unit(a.instance().unit()), {}, "the command is then refused")["LoadState"] != "loaded")
    return refusal("systemd lacks sluice@.service; install Sluice's package, or copy that file to " +
                   host::kUnitDirectory);
  if (!std::filesystem::is_directory(a.directory) && a.key_file.empty())
    return refusal(a.directory + " is not a directory; to restore a backup there, add --backup-key-file");
  TRY(fit_beside_other_instances(a));
  const std::string credentials = a.backup.starts_with("file:") ? "" : bucket_variables();
  a.has_credentials = !credentials.empty();
  TRY(host::check_node_config(a, "", host::NodeKind::single));
  if (std::getenv("AWS_SESSION_TOKEN") != nullptr && a.has_credentials)
    print_error("warning: AWS_SESSION_TOKEN belongs to credentials that expire, and the backup then stops");

  const std::string directory = a.instance().config_dir();
  TRY(host::make_private_directory(directory));
  TRY(install_key(a));
  if (a.has_credentials) TRY(host::write_text_file(directory + "/credentials", credentials, 0600));
  if (!a.compose.empty()) TRY(install_compose_service(a));
  TRY(host::write_setup_arguments(directory, a));
  return host::write_text_file(a.instance().config_file(), host::node_config(a, "", host::NodeKind::single),
                               0600);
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
    return refusal(
        fmt::format("the instance {0} protects {1}; choose another --name, or run `sluice unprotect {0}`",
                    a.name, config.mountpoint));
  if ((a.backup.empty() || a.backup == config.backup.first_url) && has(config.services, a.services) &&
      has(config.local.patterns, local.patterns) && config.health_check.ends_with(a.health_check))
    return {};
  return refusal(fmt::format(
      "{} has other settings; edit that file and run `sluice protect {}`, or `sluice unprotect {}` first",
      a.instance().config_file(), a.name, a.name));
}

// ---- Taking the directory over, and giving it back ----

/// Prints the warnings, and returns the first error.
Result<void> report_findings(const server::Findings& findings) {
  for (const server::Finding& finding : findings) {
    if (finding.level == server::Finding::Level::error)
      return refusal(finding.subject + ": " + finding.message);
    if (finding.level == server::Finding::Level::warning) print_error("warning: " + finding.message);
  }
  return {};
}

/// The data must come from either the directory or the backup.
Result<void> check_one_source(const ProtectArguments& a, const Config& config,
                              const host::ProtectedDirectory& directory) {
  if (directory.has_node_data() || config.backup.locations.empty()) return {};
  TRY(use_credentials_file(config.backup.credentials_file));
  TRY_ASSIGN(const bool has_backup, has_backup_data(config.backup.first_url));
  const std::string url = config.backup.locations.front().url();
  const bool has_files = directory.has_files();
  if (has_files && has_backup)
    return refusal(
        fmt::format("both {0} and {1} have data. To get the backup's data, stop the application and move the "
                    "files out of "
                    "{0}. To keep these files, choose a new folder in the bucket",
                    config.mountpoint, url));
  if (has_files && config.lease.elects())
    return refusal(config.mountpoint +
                   " has files. To keep them, protect this server alone, and then run `sluice init --from`. "
                   "Otherwise move them away");
  if (!has_files && !has_backup && !a.key_file.empty())
    return refusal(
        fmt::format("there is no backup at {}, and {} is empty; check the URL", url, config.mountpoint));
  if (has_backup && a.key_file.empty() && !a.backup.empty())
    return refusal(url +
                   " has a backup; add its key with --backup-key-file to restore it, or choose a new folder "
                   "in the bucket");
  return {};
}

Result<void> guard_and_stop(const host::Instance& instance, const Units& services) {
  for (const std::string& unit : services)
    TRY(write_unit_file(instance.service_drop_in(unit), service_drop_in(unit, instance.unit())));
  TRY(systemctl({"daemon-reload"}));
  return stop_services(services);
}

/// Stops the services, and moves their files to the node.
Result<void> take_over(const host::Instance& instance, const Config& config,
                       const host::ProtectedDirectory& directory) {
  if (!config.services.empty()) print_step(fmt::format("stopping {}", fmt::join(config.services, " and ")));
  // `systemctl stop` runs ExecStop only for an active unit, so the unit of a running Compose project starts
  // first.
  const bool has_compose = std::ranges::count(config.services, instance.compose_service()) != 0;
  TRY_ASSIGN(const Units guarded, guarded_services(instance));
  if (has_compose && guarded.empty() && directory.has_files())
    TRY(systemctl({"start", instance.compose_service()}));
  TRY(guard_and_stop(instance, config.services));
  TRY(directory.check_unused({}));
  return directory.move_to_node();
}

/// Writes the node's drop-in, and starts the node. A running node restarts, and so reads its configuration.
Result<void> start_node(const host::Instance& instance, const Config& config,
                        const std::string& covered_data_dir) {
  std::string drop_in =
      fmt::format("# Written by `sluice protect`.\n[Unit]\nRequiresMountsFor=\"{}\" \"{}\"\n[Service]\n",
                  config.mountpoint, config.data_dir);
  if (!covered_data_dir.empty())
    drop_in += fmt::format(
        "ExecStartPre=/bin/sh -c 'mountpoint -q \"$$1\" || mount --bind \"$$0\" \"$$1\"' \"{}\" \"{}\"\n",
        covered_data_dir, config.data_dir);
  if (!config.services.empty())
    drop_in +=
        fmt::format("ExecStopPost={} {} --kill \"{}\" {}\n",
                    value_or(canonical_path("/proc/self/exe"), "sluice", "systemd then searches its path"),
                    kServiceCommand, config.mountpoint, fmt::join(config.services, " "));
  TRY(write_unit_file(instance.node_drop_in(), drop_in));
  TRY(systemctl({"enable", instance.unit()}));
  print_step(fmt::format("mounting {}; if that takes long, `sluice status {}` says why", config.mountpoint,
                         instance.name));
  if (systemctl({"restart", instance.unit()})) return {};
  std::fputs(unit_log(instance.unit()).c_str(), stderr);
  return make_error(Errc::io, instance.unit() + " has not started");
}

/// Stops the node, and unmounts whatever it has left.
Result<void> stop_instance(const host::Instance& instance, const Config& config) {
  TRY(systemctl({"stop", instance.unit()}));
  return fuse::detach_if_dead(config.mountpoint);
}

/// Undoes take_over() and start_node(), at whatever point they are. Does not start the services.
Result<void> give_back(const host::Instance& instance, const Config& config) {
  TRY(remove_unit_file(instance.node_drop_in()));
  TRY(systemctl({"disable", instance.unit()}));
  TRY(stop_instance(instance, config));
  ignore_error(systemctl({"reset-failed", instance.unit()}), "it has not failed");
  if (host::path_exists(config.mountpoint))
    TRY(host::ProtectedDirectory(config.mountpoint, config.data_dir).move_back());
  TRY_ASSIGN(const Units guarded, guarded_services(instance));
  for (const std::string& unit : guarded) TRY(remove_unit_file(instance.service_drop_in(unit)));
  return systemctl({"daemon-reload"});
}

/// Starts the services without the node, and waits for the first one.
Result<void> resume_services(const Units& services) {
  TRY(start_services(services));
  return services.empty() ? Result<void>() : systemctl({"start", services.front()});
}

/// Keeps the key, because the backup still needs it.
Result<void> forget_instance(const host::Instance& instance) {
  TRY(remove_unit_file(host::kUnitDirectory + "/" + instance.compose_service()));
  TRY(unlink_if_exists(real_file_system(), instance.config_dir() + "/credentials"));
  return real_file_system().rename(instance.config_file(), instance.config_file() + ".unprotected");
}

/// Moves the files and starts the node. After a failure, it leaves the application as it has found it.
Result<void> install(const ProtectArguments& a, const Config& config) {
  const host::Instance instance = a.instance();
  print_step("checking the machine and the backup");
  TRY_ASSIGN(const Units guarded, guarded_services(instance));
  const bool is_first_attempt = guarded.empty();                // only that is rolled back
  if (!is_first_attempt) TRY(stop_instance(instance, config));  // after an interrupted `unprotect`
  TRY(real_file_system().make_directories(config.mountpoint));
  const host::ProtectedDirectory directory(config.mountpoint, config.data_dir);
  if (is_first_attempt && !config.services.empty()) TRY(directory.check_is_new());
  TRY(report_findings(server::check_machine(config)));
  TRY(report_findings({server::check_file_system(config.mountpoint)}));
  TRY(report_findings(server::check_application(config)));
  TRY(check_one_source(a, config, directory));
  TRY(report_findings(server::check_services(config)));
  TRY(directory.check_unused(config.services));

  const bool was_running = !config.services.empty() && systemctl({"is-active"}, config.services).has_value();
  Result<void> done = take_over(instance, config, directory);
  if (done.has_value()) done = start_node(instance, config, directory.covered_data_dir());
  if (done.has_value() || !is_first_attempt || config.services.empty()) return done;
  print_error("giving the directory back");
  TRY(give_back(instance, config));
  if (was_running || !a.compose.empty()) TRY(resume_services(config.services));
  return done;
}

/// Without this check, a disk that is not mounted would pass for an empty directory.
Result<void> check_has_data_directory(const host::Instance& instance, const Config& config) {
  const host::ProtectedDirectory directory(config.mountpoint, config.data_dir);
  if (!host::path_exists(instance.node_drop_in()) || host::path_exists(directory.storage() + "/fs"))
    return {};
  return refusal(fmt::format(
      "the files of {} are missing; mount their disk. If it is lost, remove {}, and run `sluice protect {}` "
      "to restore the backup",
      config.mountpoint, instance.node_drop_in(), instance.name));
}

/// Applies a changed configuration.
Result<void> reinstall(const host::Instance& instance, const Config& config) {
  TRY(check_has_data_directory(instance, config));
  TRY(report_findings(server::check_application(config)));
  TRY(stop_instance(instance, config));
  TRY_ASSIGN(const Units guarded, guarded_services(instance));
  for (const std::string& unit : guarded)
    if (std::ranges::count(config.services, unit) == 0) TRY(remove_unit_file(instance.service_drop_in(unit)));
  TRY(guard_and_stop(instance, config.services));
  return start_node(instance, config,
                    host::ProtectedDirectory(config.mountpoint, config.data_dir).covered_data_dir());
}

// ---- The commands ----

/// Returns false if there is nothing to verify.
Result<bool> await_verified_backup(const ApiClient& client) {
  print_step("uploading and verifying the backup; this goes on if you interrupt the command");
  for (;; std::this_thread::sleep_for(std::chrono::seconds(1))) {
    TRY_ASSIGN(const ClusterStatus status, get_cluster_status(client));
    const auto outcomes = post_backup_action(client, "verify", "");
    if (outcomes.has_value()) TRY(check_outcomes(*outcomes));
    if (outcomes.has_value()) return !outcomes->empty();
    if (outcomes.error().code == Errc::unsupported) return false;  // the user has removed the backup
    // The node is unavailable while it restores the remaining databases.
    const bool has_error = !status.backups.empty() && status.backups.front().is_failing;
    const auto is_failing_restore = [](const Problem& problem) {
      return problem.message.starts_with("the restore is FAILING");
    };
    if (outcomes.error().code != Errc::unavailable || has_error ||
        std::ranges::any_of(status.problems, is_failing_restore))
      return outcomes.error();
  }
}

Result<void> confirm_protection(const host::Instance& instance, const Config& config) {
  TRY_ASSIGN(const ApiClient client, client_of(instance));
  Result<void> running = report_findings(server::check_application(config));
  if (running.has_value()) running = await_application(client);
  if (running.has_error()) print_error(running.error().message);
  if (running.has_value() && config.has_runner()) print_step("the application is running");
  print_step(fmt::format(
      "The backup's key is {}. Copy it to another machine now: nothing can be restored without it.",
      config.backup.key_file));
  TRY_ASSIGN(const bool is_verified, await_verified_backup(client));
  const std::string selector =
      host::installed_instances().size() > 1 ? "--instance " + instance.name + " " : "";
  print_line(config.mountpoint + (is_verified ? " is protected, and its backup is verified."
                                              : " is mounted, but the backup has no database and no file. "
                                                "Check that the application keeps its data there."));
  TRY_ASSIGN(const ClusterStatus status, get_cluster_status(client));
  print_line("  It has:               " + server::data_summary(status));
  print_line(fmt::format("  To check on it:       sluice status {}", instance.name));
  print_line(fmt::format("  To undo a mistake:    sluice undo {}10 minutes ago", selector));
  print_line(
      "  On a new machine:     install the application, and repeat this command with --backup-key-file KEY");
  TRY(running);  // the last line must not suggest that all is well
  return {};
}

/// Sets the name of the instance that the arguments mean, whether it exists or not, and its directory.
Result<void> choose_instance(ProtectArguments& a) {
  if (is_plain_name(a.directory) && a.backup.empty() &&
      host::path_exists(host::Instance{a.directory}.config_file())) {
    a.name = a.directory;
    TRY_ASSIGN(const Config config, read_instance_config(a.instance()));
    a.directory = config.mountpoint;
    return {};
  }
  std::error_code error;
  const std::string absolute =
      (std::filesystem::absolute(a.directory, error) / "").lexically_normal().parent_path();
  a.directory = value_or(fuse::resolve_mount_point(absolute),
                         std::filesystem::weakly_canonical(absolute, error), "it may not exist yet");
  if (const std::optional<host::Instance> known = find_instance(a.directory)) {
    if (!a.name.empty() && a.name != known->name)
      return refusal(a.directory + " belongs to the instance " + known->name);
    a.name = known->name;
  }
  host::SetupArguments named_after = a;
  if (!a.compose.empty())
    named_after.directory = value_or(canonical_path(a.compose), a.compose, "a later check reports it");
  if (std::filesystem::is_regular_file(named_after.directory, error))
    named_after.directory = parent_directory(named_after.directory);
  if (a.name.empty()) a.name = named_after.derive_name();
  return is_plain_name(a.name) ? Result<void>() : refusal("--name needs letters, digits, '-', '_' and '.'");
}

Result<void> protect(ProtectArguments a) {
  TRY_ASSIGN(const UniqueFd lock, lock_instances());
  TRY(choose_instance(a));
  const host::Instance instance = a.instance();
  if (!host::path_exists(instance.config_file())) TRY(create_instance(a));
  TRY_ASSIGN(const Config config, read_instance_config(instance));
  TRY(check_agrees(a, config));
  if (::chdir("/") != 0) return errno_error("chdir", errno);
  ::signal(SIGINT, report_interruption);
  const Result<void> installed =
      host::path_exists(instance.node_drop_in()) ? reinstall(instance, config) : install(a, config);
  const Units guarded = value_or(guarded_services(instance), config.services, "the instance then stays");
  if (installed.has_error() && !guarded.empty() && !systemctl({"is-active", instance.unit()}))
    print_error(fmt::format("the application is down; repeat this command, or run `sluice unprotect {}`",
                            instance.name));
  else if (installed.has_error() && !a.backup.empty() && guarded.empty() &&
           !host::path_exists(instance.node_drop_in()))
    TRY(forget_instance(instance));  // so that the next attempt can have other arguments
  TRY(installed);
  ::signal(SIGINT, SIG_DFL);
  if (!config.lease.elects() && !config.is_replica()) return confirm_protection(instance, config);
  print_line(fmt::format("This node has started. Once all have, `sluice status {}` shows the primary.",
                         instance.name));
  return {};
}

/// Refuses while a restore is incomplete, while lost+found has data, which would be deleted, and while other
/// programs use the mount.
Result<void> check_may_unprotect(const host::Instance& instance, const Config& config) {
  TRY(check_has_data_directory(instance, config));
  const std::string data_dir = host::ProtectedDirectory(config.mountpoint, config.data_dir).storage();
  TRY_ASSIGN(const bool is_restoring, real_file_system().exists(data_dir + "/restore/deferred"));
  if (is_restoring) return refusal("databases are still being restored from the backup; see `sluice status`");
  TRY_ASSIGN(const auto discarded, empty_if_missing(real_file_system().list(data_dir + "/lost+found")));
  if (!discarded.empty())
    return refusal(data_dir +
                   "/lost+found has data that a failover has discarded; move it away, or remove it");
  if (!host::path_exists(instance.node_drop_in()) || !fuse::device_of(config.mountpoint)) return {};
  Units own = config.services;
  own.push_back(instance.unit());
  return host::ProtectedDirectory(config.mountpoint, config.data_dir).check_unused(own);
}

Result<void> unprotect(const std::string& name_or_path) {
  TRY_ASSIGN(const UniqueFd lock, lock_instances());
  const std::optional<host::Instance> instance = find_instance(name_or_path);
  if (!instance) return refusal(name_or_path + " is not protected; `sluice status` lists the instances");
  TRY_ASSIGN(const Config config, read_instance_config(*instance));
  if (::chdir("/") != 0) return errno_error("chdir", errno);
  TRY(check_may_unprotect(*instance, config));
  // A member's copy may be old, and the other members go on running the application.
  const bool is_member = config.lease.elects() || config.is_replica();
  if (is_member && !config.services.empty()) TRY(systemctl({"disable"}, config.services));
  print_step("stopping the application, and uploading its last changes");
  const bool was_running = systemctl({"is-active", instance->unit()}).has_value();
  ::signal(SIGINT, report_interruption);
  TRY(stop_instance(*instance, config));
  if (!was_running || value_or(show_unit(instance->unit()), {}, "it then warns")["Result"] != "success")
    print_error("warning: the backup may lack the last changes");
  TRY(check_may_unprotect(*instance, config));  // a restore may have gone on meanwhile
  TRY(give_back(*instance, config));
  // After an interrupted restore, the application would start anew, and hide the loss.
  const bool is_empty = !host::ProtectedDirectory(config.mountpoint, config.data_dir).has_files();
  if (is_empty) print_error("warning: the directory is empty, so the application is not started");
  const Result<void> started = is_member || is_empty ? Result<void>() : resume_services(config.services);
  TRY(forget_instance(*instance));
  print_line(config.mountpoint + " is a plain directory again.");
  print_line(
      fmt::format("The backup stays in its bucket. To restore it, you need {}.", config.backup.key_file));
  if (is_member)
    print_line(
        "The application is disabled here. Unprotect the primary last, and enable the application only "
        "there.");
  return started;
}

}  // namespace

void add_protect_commands(CLI::App& app, Command& selected) {
  auto* command =
      app.add_subcommand("protect", "Back up the directory of an application that is installed already");
  const auto a = std::make_shared<ProtectArguments>();
  command
      ->add_option("DIR", a->directory,
                   "the directory with the application's databases and files; or an instance's name")
      ->required();
  add_setup_options(command, *a);
  command
      ->add_option("--compose", a->compose,
                   "instead of --service, the directory or file of a Compose project that mounts DIR")
      ->type_name("PATH");
  command->add_option("--backup-key-file", a->key_file, "on a new machine, the key of the backup to restore")
      ->type_name("FILE");
  command->footer(
      "Stops the application for a moment, and mounts Sluice at DIR. The bucket's credentials come from "
      "variables such as "
      "AWS_ACCESS_KEY_ID.\nRepeat it after an interruption. `sluice protect NAME` restarts an instance with "
      "its edited configuration.");
  on_selected(command, a, selected, protect);

  command = app.add_subcommand("unprotect", "Make a protected directory a plain one again");
  const auto instance = std::make_shared<std::string>();
  command->add_option("INSTANCE", *instance, "its name or its directory")->required();
  on_selected(command, instance, selected, unprotect);
}

}  // namespace sluice::cli
