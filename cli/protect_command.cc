// `sluice protect` and `sluice unprotect`.
#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include <CLI/CLI.hpp>
#include <csignal>

#include "base/os.h"
#include "cli/client_support.h"
#include "cli/setup_options.h"
#include "host/protect.h"
#include "server/doctor/checks.h"

namespace sluice::cli {
namespace {

/// Set while the application is stopped.
std::atomic<bool> is_switching{false};

void on_interrupt(int) {
  constexpr std::string_view kGoingOn =
      "\nsluice: going on, because the application is stopped; interrupt again to end the command anyway\n";
  constexpr std::string_view kEnding = "\nsluice: interrupted; repeat the command to finish it\n";
  const bool goes_on = is_switching.exchange(false);
  const std::string_view text = goes_on ? kGoingOn : kEnding;
  (void)::write(STDERR_FILENO, text.data(), text.size());
  if (!goes_on) ::_exit(kExitFailure);
}

class MachineWithDoctor final : public host::LocalMachine {
  Result<void> announce(host::Step step, const Config& config) override {
    if (step == host::Step::stop_node || step == host::Step::stop_services) is_switching = true;
    if (step == host::Step::verify_backup) is_switching = false;
    return LocalMachine::announce(step, config);
  }
  Result<void> check_node(const Config& config) override {
    if (!server::is_running(config)) {
      std::string existing = config.mountpoint;
      while (!host::path_exists(existing)) existing = parent_directory(existing);
      TRY(report(server::check_machine(config)));
      if (!is_sluice_mount(existing)) TRY(report({server::check_file_system(existing)}));
    }
    return report(server::check_node(config));
  }
  Result<void> check_network(const Config& config) override { return report(server::check_services(config)); }

  static Result<void> report(const server::Findings& findings) {
    for (const auto& [level, subject, message] : findings) {
      if (level == server::Finding::Level::error)
        return make_error(Errc::invalid_argument, subject + ": " + message);
      if (level == server::Finding::Level::warning) print_error("warning: " + subject + ": " + message);
    }
    return {};
  }
};

/// Runs `operation` while no other such command does.
Result<void> on_this_machine(FunctionRef<Result<void>(host::Machine&)> operation) {
  if (::geteuid() != 0 || !host::path_exists("/run/systemd/system"))
    return make_error(Errc::invalid_argument,
                      "this command needs root and systemd; in a container, use `sluice mount` instead");
  TRY(real_file_system().make_directories(host::kConfigDirectory));
  const UniqueFd lock(::open(host::kConfigDirectory.c_str(), O_RDONLY | O_CLOEXEC));
  if (::flock(lock.get(), LOCK_EX | LOCK_NB) != 0)
    return make_error(Errc::in_use, "another `sluice protect` or `sluice unprotect` is running; wait for it");
  // A lost terminal must not end the command while the application is stopped.
  ::signal(SIGHUP, SIG_IGN);
  ::signal(SIGPIPE, SIG_IGN);
  for (const int number : {SIGINT, SIGTERM}) ::signal(number, on_interrupt);
  MachineWithDoctor machine;
  return operation(machine);
}

}  // namespace

void add_protect_commands(CLI::App& app, std::vector<std::string> application, Command& selected) {
  auto* command =
      app.add_subcommand("protect", "Back up the directory of an application that is installed already");
  const auto a = std::make_shared<host::ProtectArguments>();
  a->application = std::move(application);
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
  command
      ->add_option("--settings", a->settings,
                   "a small file or directory outside DIR to back up too, such as /etc/gitea; repeatable")
      ->type_name("PATH")
      ->allow_extra_args(false);
  command->add_flag("--yes", a->is_confirmed,
                    "on a new machine, take the backup's settings and last restore point without asking");
  command->add_flag("--dry-run", a->is_dry_run, "only check, and print the steps");
  command->footer(
      "Name the application's --service or --compose project, or end with `-- APP ARG...` to have Sluice run "
      "it.\n"
      "Stops a service for a moment (stop a command yourself), and mounts Sluice at DIR. The bucket's "
      "credentials come from "
      "variables such as "
      "AWS_ACCESS_KEY_ID.\nRepeat it after an interruption. `sluice protect NAME` restarts an instance with "
      "its edited configuration.");
  on_selected(command, a, selected, [](const host::ProtectArguments& arguments) {
    return on_this_machine([&](host::Machine& machine) { return host::protect(machine, arguments); });
  });

  command = app.add_subcommand("unprotect", "Make a protected directory a plain one again");
  const auto instance = std::make_shared<std::string>();
  command->add_option("INSTANCE", *instance, "its name or its directory")->required();
  const CLI::Option* const dry_run =
      command->add_flag("--dry-run")->description("only check, and print the steps");
  on_selected(command, instance, selected, [dry_run](const std::string& name) {
    return on_this_machine(
        [&](host::Machine& machine) { return host::unprotect(machine, name, dry_run->count() != 0); });
  });
}

}  // namespace sluice::cli
