// `sluice doctor`.
#include <fmt/format.h>

#include <CLI/CLI.hpp>

#include "base/input_file.h"
#include "cli/setup_options.h"
#include "config/litefs.h"
#include "host/instance.h"
#include "server/doctor/checks.h"

namespace sluice::cli {
namespace {

/// Returns false if a finding is an error.
bool print_findings(const server::Findings& findings) {
  using enum server::Finding::Level;
  for (const server::Finding& finding : findings) {
    const char* const level = finding.level == ok ? "ok" : finding.level == warning ? "WARNING" : "ERROR";
    print_line(fmt::format("{:<8} {:<15} {}", level, finding.subject, finding.message));
  }
  std::fflush(stdout);  // the next checks may wait for the network
  return std::ranges::count(findings, error, &server::Finding::level) == 0;
}

server::Findings check_configuration(const Result<Config>& config, const std::string& file) {
  server::Findings findings;
  if (config.has_error()) {
    for (std::string& line : split_list(config.error().message, "\n"))
      findings.push_back({server::Finding::Level::error, "configuration", std::move(line)});
    return findings;
  }
  findings.push_back({server::Finding::Level::ok, "configuration",
                      file.empty() ? "the flags are valid" : file + " is valid"});
  for (const std::string& warning : config->warnings)
    findings.push_back({server::Finding::Level::warning, "configuration", warning});
  return findings;
}

bool run_doctor(MountArguments arguments) {
  const bool has_flags =
      !arguments.assignments.empty() ||
      std::ranges::any_of(arguments.flags, [](const auto& flag) { return !flag.second.empty(); });
  if (arguments.config_file.empty() && arguments.mountpoint.empty())
    arguments.config_file = find_litefs_config();
  const bool describes_node = has_flags || !arguments.config_file.empty() || !arguments.mountpoint.empty();
  if (const auto instances = host::installed_instances(); !describes_node && !instances.empty()) {
    bool are_suitable = true;
    for (const host::Instance& instance : instances) {
      print_line("INSTANCE " + instance.name);
      arguments.config_file = instance.config_file();
      are_suitable &= run_doctor(arguments);
    }
    return are_suitable;
  }
  if (!describes_node) {
    const bool is_suitable = print_findings(server::check_machine({}));
    print_line(
        "To check a node's directories, lease store and backup too, add the arguments of `sluice mount`.");
    return is_suitable;
  }
  const Result<Config> config = make_config(arguments);
  refuse_input_from_pipes();  // as the node does
  bool is_suitable = print_findings(server::check_machine(config.has_value() ? *config : Config()));
  is_suitable &= print_findings(check_configuration(config, arguments.config_file));
  if (config.has_error()) return false;
  is_suitable &= print_findings(server::check_directories(*config));
  is_suitable &= print_findings(server::check_node(*config));
  is_suitable &= print_findings(server::check_services(*config));
  return is_suitable;
}

}  // namespace

void add_doctor_command(CLI::App& app, std::vector<std::string> application, Command& selected) {
  auto* doctor =
      app.add_subcommand("doctor", "Check that a node with these settings can run on this machine");
  auto arguments = std::make_shared<MountArguments>();
  arguments->application = std::move(application);
  add_mount_options(doctor, *arguments);
  doctor->footer(
      "Takes the arguments of `sluice mount`. Without any, it reads litefs.yml, or checks the instances of "
      "`sluice protect`.\nRun it as the node's user, with the node's environment. It is safe while the node "
      "runs.");
  when_selected(doctor, selected, [arguments] { return run_doctor(*arguments) ? kExitOk : kExitFailure; });
}

}  // namespace sluice::cli
