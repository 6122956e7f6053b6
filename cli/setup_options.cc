#include "cli/setup_options.h"

#include <CLI/CLI.hpp>

namespace sluice::cli {
namespace {

/// The heading in the help. --help shows only "Options".
std::string help_group(const ConfigKey& key) {
  constexpr std::string_view kCommon[] = {
      "--data",  "--owner",  "--listen",       "--token-file",   "--primary-url", "--lease",    "--sync",
      "--local", "--backup", "--proxy-listen", "--proxy-target", "--run-on",      "--ephemeral"};
  constexpr std::pair<std::string_view, const char*> kByPrefix[] = {{"fuse.", "Mount"},
                                                                    {"data.", "Data directory"},
                                                                    {"http.", "Security"},
                                                                    {"lease.etcd.", "Lease stores"},
                                                                    {"lease.consul.", "Lease stores"},
                                                                    {"lease.kubernetes.", "Lease stores"},
                                                                    {"lease.s3.", "Lease stores"},
                                                                    {"lease.", "Cluster"},
                                                                    {"replica.", "Commits"},
                                                                    {"sync", "Commits"},
                                                                    {"backup.", "Backup"},
                                                                    {"proxy.", "Proxy"}};
  if (std::ranges::count(kCommon, key.flag) != 0) return "Options";
  for (const auto& [prefix, heading] : kByPrefix)
    if (key.key.starts_with(prefix)) return heading;
  return "Process";
}

}  // namespace

void add_mount_options(CLI::App* command, MountArguments& arguments) {
  command->add_option("MOUNTPOINT", arguments.mountpoint,
                      "directory to mount on; must be empty (key fuse.dir)");
  command
      ->add_option("--config", arguments.config_file,
                   "YAML configuration file (without it and MOUNTPOINT: litefs.yml in ., ~ or /etc)")
      ->type_name("FILE");
  command->add_flag("--no-expand-env", arguments.no_expand, "do not expand $NAME in the configuration file")
      ->group("Process");
  command
      ->add_option("--set", arguments.assignments,
                   "a key of the configuration file that has no flag; repeatable")
      ->type_name("KEY=VALUE")
      ->allow_extra_args(false)
      ->group("Process");
  for (const ConfigKey& key : config_keys()) {
    if (key.flag.empty()) continue;
    const std::string flag(key.flag);
    const std::string help = std::string(key.help) + " (key " + std::string(key.key) + ")";
    std::string& target = arguments.flags[flag];
    if (key.metavar.empty()) {
      command->add_flag(flag, target, help)->group(help_group(key));
    } else {
      CLI::Option* const option = command->add_option(flag, target, help)
                                      ->type_name(std::string(key.metavar))
                                      ->group(help_group(key));
      if (key.is_list) option->multi_option_policy(CLI::MultiOptionPolicy::Join);
      // Other flags count as absent if they are empty. An unset shell variable must not turn encryption off.
      if (key.key == "backup.key-file")
        option->check([](const std::string& path) { return path.empty() ? "is empty" : ""; });
    }
  }
}

void add_retention_options(CLI::App* command, host::RetentionArguments& arguments) {
  for (const auto& [flag, key, type, help] :
       {std::tuple{"--keep-within", "retention", "DURATION",
                   "keep a point of every five minutes for this long (at first 7d)"},
        {"--keep-daily", "keep-daily", "N", "keep one point a day for N days (at first 30)"},
        {"--keep-weekly", "keep-weekly", "N", "keep one point a week for N weeks (at first 13)"},
        {"--keep-monthly", "keep-monthly", "N", "keep one point a month for N months (at first 12)"},
        {"--keep-yearly", "keep-yearly", "N", "keep one point a year for N years (at first 0)"}})
    command
        ->add_option_function<std::string>(
            flag, [&arguments, name = key](const std::string& value) { arguments[name] = value; }, help)
        ->type_name(type);
}

void add_alert_options(CLI::App* command, host::AlertArguments& arguments) {
  for (const char* name : {"heartbeat-url", "alert-command"}) {
    const ConfigKey& key = *find_config_key(name);
    command
        ->add_option_function<std::string>(
            std::string("--") + name,
            [&arguments, name](const std::string& value) { arguments[name] = value; }, std::string(key.help))
        ->type_name(std::string(key.metavar))
        ->check([](const std::string& value) { return value.empty() ? "is empty" : ""; });
  }
}

void add_setup_options(CLI::App* command, host::SetupArguments& arguments) {
  add_alert_options(command, arguments.alerts);
  add_retention_options(command, arguments.retention);
  command->add_option("--service", arguments.services, "the application's systemd service; repeatable")
      ->type_name("UNIT")
      ->allow_extra_args(false)
      ->transform([](const std::string& unit) { return parse_service(unit).value_or(unit); });
  command->add_option("--owner", arguments.owner, "the user who runs the application's command")
      ->type_name("USER[:GROUP]");
  command
      ->add_option("--env", arguments.environment,
                   "a variable for that command; without a value, the current one; repeatable")
      ->type_name("NAME[=VALUE]")
      ->allow_extra_args(false);
  command
      ->add_option("--env-file", arguments.environment_file, "a file with more variables, which is read now")
      ->type_name("FILE");
  command
      ->add_option("--backup", arguments.backup,
                   "s3://BUCKET/PREFIX, gs://… or abs://…; for a single server also file:///DIR")
      ->type_name("URL");
  command
      ->add_option("--name", arguments.name,
                   "the instance's name (default: that of the service or the directory)")
      ->type_name("NAME");
  command
      ->add_option("--local", arguments.local,
                   "files that stay on their node, such as logs and caches; repeatable")
      ->type_name("PATTERN")
      ->allow_extra_args(false);
  command
      ->add_option("--health-check", arguments.health_check,
                   "a URL that answers once the application is ready; with the proxy, a path is enough")
      ->type_name("URL");
}

}  // namespace sluice::cli
