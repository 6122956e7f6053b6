// Entry point of the sluice executable. Exit codes, for every command:
//   0    success
//   1    failure, a mismatch found by `verify`, or an external unmount
//   2    invalid flags or configuration
//   3    the node is unreachable or temporarily unavailable
//   126  the application given in `mount … -- APP` cannot be executed
//   127  the application was not found
//   else the application's exit status, or 128 + n if signal n killed it
#include <malloc.h>

#include <CLI/CLI.hpp>
#include <algorithm>
#include <cstdio>
#include <exception>

#include "cli/commands.h"
#include "cli/help.h"
#include "config/litefs.h"

namespace sluice::cli {
namespace {

// The threads of a node or a restore free each other's buffers. With glibc's default of eight arenas per CPU,
// every arena would stay at its peak size.
void bound_heap() {
  ::mallopt(M_ARENA_MAX, 2);
  ::mallopt(M_MMAP_THRESHOLD, 1 << 20);  // large buffers go back to the system when they are freed
  ::mallopt(M_TRIM_THRESHOLD, 8 << 20);  // keep small ones: reusing a trimmed page costs page faults
}

int run(int argc, char** argv) {
  bound_heap();
  std::vector<std::string> arguments(argv + 1, argv + argc);
  for (const std::string& flag : translate_litefs_flags(arguments))
    print_error("warning: the LiteFS flag " + flag + " has no effect; remove it");
  std::vector<std::string> application;
  // For other commands, "--" ends the options, so that a name can begin with a dash.
  const bool runs = !arguments.empty() && (arguments.front() == "mount" || arguments.front() == "run" ||
                                           arguments.front() == "doctor" || arguments.front() == "init");
  if (const auto dashes = std::find(arguments.begin(), arguments.end(), "--");
      runs && dashes != arguments.end()) {
    application.assign(dashes + 1, arguments.end());
    arguments.erase(dashes, arguments.end());
  }

  CLI::App app("Sluice: a replicated file system for SQLite", "sluice");
  app.require_subcommand(1);
  set_up_help(app);
  app.set_version_flag("--version", "sluice " SLUICE_VERSION, "print the version");
  Command selected;
  add_cluster_commands(app, application, selected);
  add_mount_command(app, application, selected);
  add_init_command(app, application, selected);
  add_protect_commands(app, selected);
  add_volumes_commands(app, selected);
  add_application_commands(app, selected);
  add_status_command(app, selected);
  add_doctor_command(app, std::move(application), selected);
  add_client_commands(app, selected);
  add_restore_commands(app, selected);
  add_branch_command(app, selected);
  add_backup_commands(app, selected);
  add_cert_command(app, selected);
  add_internal_commands(app, selected);
  when_selected(app.add_subcommand("version", "Print the version"), selected, [] {
    std::puts("sluice " SLUICE_VERSION);
    return kExitOk;
  });
  app.footer("`sluice COMMAND --help` describes a command.");  // last, or the commands would inherit it
  if (!arguments.empty() && arguments.front() == "help") {
    arguments.erase(arguments.begin());
    arguments.emplace_back("--help");
  }
  std::reverse(arguments.begin(), arguments.end());  // CLI11 expects reverse order
  try {
    app.parse(arguments);
  } catch (const CLI::Success& e) {
    return app.exit(e);
  } catch (const CLI::ParseError& e) {
    report_usage_error(app, e.what());
    return kExitUsage;
  }
  return selected ? selected() : kExitUsage;
}

}  // namespace
}  // namespace sluice::cli

int main(int argc, char** argv) {
  try {
    return sluice::cli::run(argc, argv);
  } catch (const std::exception& e) {
    sluice::print_error(std::string("internal error: ") + e.what());
    return sluice::kExitFailure;
  }
}
