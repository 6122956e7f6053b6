#include <CLI/CLI.hpp>
#include <cstdlib>
#include <filesystem>
#include <memory>

#include "cli/client_support.h"
#include "fuse/mount/mount.h"
#include "host/service_start.h"
#include "process/services.h"
#include "server/application/runner.h"
#include "server/maintenance/database_files.h"
#include "server/process/index_process.h"
#include "server/supervisor/connection_watch.h"

namespace sluice::cli {

void add_internal_commands(CLI::App& app, Command& selected) {
  const auto add = [&app](const char* name, const char* help) {
    return app.add_subcommand(name, help)->group("");
  };
  auto* restore = add("internal-restore", "Make DESTINATION a copy of standard input (used by imports)");
  auto paths = std::make_shared<std::pair<std::string, std::string>>();
  restore->add_option("MOUNTPOINT", paths->first)->required();
  restore->add_option("DESTINATION", paths->second)->required();
  auto owner_only = std::make_shared<bool>(false);
  restore->add_flag("--private", *owner_only);
  when_selected(restore, selected, [paths, owner_only]() -> int {
    const auto restored = server::restore_database(paths->first, paths->second, *owner_only);
    if (restored.has_error()) print_error(restored.error().to_string());
    // No exit handlers: a leak checker cannot inspect a process that has changed its user.
    std::_Exit(restored.has_error() ? kExitFailure : kExitOk);
  });
  auto* integrity = add("internal-integrity", "Check the database on standard input");
  const CLI::Option* quick = integrity->add_flag("--quick");
  when_selected(integrity, selected, [quick]() -> int {
    const auto findings = quick->count() != 0 ? server::quick_check() : server::integrity_check();
    std::fputs(findings.has_error() ? findings.error().message.c_str() : findings->c_str(), stderr);
    std::_Exit(kExitOk);
  });
  auto* index = add("internal-wal-index", "Update the wal-indexes of a mount on behalf of its node");
  when_selected(index, selected, server::run_index_process);
  auto* runner = add("internal-run", "Run the application for the supervisor at SOCKET");
  auto socket = std::make_shared<int>(-1);
  runner->add_option("SOCKET", *socket)->required();
  on_selected(runner, socket, selected, server::run_for_supervisor);
  auto* service = add(kServiceCommand, "Run the UNITs as the application of the node at MOUNTPOINT");
  auto units = std::make_shared<std::pair<std::string, Units>>();
  service->add_option("MOUNTPOINT", units->first)->required();
  service->add_option("UNIT", units->second)->required();
  const CLI::Option* kill = service->add_flag("--kill")->description("kill them, because the node has ended");
  on_selected(service, units, selected, [kill](const auto& a) -> Result<int> {
    if (kill->count() == 0) return run_services(a.first, a.second);
    kill_services(a.first, a.second);
    return kExitOk;
  });
  auto* start = add("internal-start", "Check that the protected SERVICE may start, and record its version");
  auto starting = std::make_shared<std::string>();
  start->add_option("SERVICE", *starting)->required();
  on_selected(start, starting, selected, host::check_service_start);
  on_selected(add("internal-renew-drop-ins", "Write the drop-ins of all protected services again"),
              std::make_shared<std::string>(), selected,
              [](const std::string&) { return host::renew_drop_ins(); });
  auto* watch = add("internal-watch", "Abort the mount of PROCESS if it is killed but cannot exit");
  auto process = std::make_shared<int>(0);
  watch->add_option("PROCESS", *process)->required();
  auto supervisor = std::make_shared<int>(0);
  watch->add_option("SUPERVISOR", *supervisor, "process that keeps the FUSE connection open");
  auto life = std::make_shared<std::string>();
  watch->add_option("--life", *life, "record the exit of PROCESS in this file");
  when_selected(watch, selected, [process, supervisor, life]() -> int {
    std::error_code ignored;
    const auto marked = std::filesystem::last_write_time(*life, ignored);
    Result<void> watched = server::watch_connection(*process, *supervisor);
    // If the next worker started before this one could exit, the file describes that worker.
    if (!watched.has_error() && !life->empty() && std::filesystem::last_write_time(*life, ignored) == marked)
      watched = server::record_exit(*life);
    if (watched.has_error()) print_error(watched.error().to_string());
    return watched.has_error() ? kExitFailure : kExitOk;
  });
  auto* check =
      add("internal-hot-restart-check", "Check the hot restart state on standard input for compatibility");
  when_selected(check, selected, []() -> int {
    const auto checked = fuse::Mount::check_hot_restart(STDIN_FILENO);
    if (checked.has_error()) print_error(checked.error().message);
    return checked.has_error() ? kExitFailure : kExitOk;
  });
}

}  // namespace sluice::cli
