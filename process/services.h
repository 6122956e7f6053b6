// An application that consists of systemd services (decision 0051).
//
// The runner starts `sluice internal-service` in place of the application's command. That process starts the
// units, watches the first one, and stops them all when that fails or when it gets a stop signal. A unit can
// start only while its *permit* exists, which is a file that its drop-in and check_start() test. Whoever sees
// that process end calls kill_services().
#pragma once

#include "base/function_ref.h"
#include "process/systemd.h"

namespace sluice {

/// The process keeps one byte with this value at the start of the file kServiceStateFd.
enum class ServiceState : char {
  starting = 0,
  running,
  stopped,  ///< by `systemctl stop`, or by itself without an error
};
inline constexpr int kServiceStateFd = 3;

/// When a node starts a service.
enum class Autostart {
  always,
  while_enabled,  ///< so that `systemctl disable --now` lasts. A node also starts again what it has stopped.
};
/// The text of the drop-in that lets a service start only if the node with the unit `node_unit` permits it.
/// It has no command, because that would get the service's environment.
std::string service_drop_in(const std::string& service, const std::string& node_unit, Autostart autostart);
/// nullopt unless `text` is such a drop-in of `service`.
std::optional<Autostart> autostart_of_drop_in(const std::string& service, std::string_view text);
/// nullopt if systemd has not loaded such a drop-in.
std::optional<Autostart> find_autostart(const Unit& unit);

/// The unit that the drop-in requires. It calls check_start().
std::string start_check_unit(const std::string& service);
/// Decides whether the start of `service` goes on, and calls `before_start` if so. Without a permit, systemd
/// skips the start, or this fails.
Result<void> check_start(Systemd& systemd, const std::string& service, FunctionRef<void()> before_start);

/// Makes systemd call check_start() at the next start, even if the permit is gone by then.
Result<void> note_checked_start(const std::string& service);

/// Starts the `units`, except one-shot jobs. Also starts what stopped with them: their sockets, and the
/// enabled services that depend on them. Does not wait for the services.
Result<void> start_services(Systemd& systemd, const Units& units);

/// Stops the `units`, which must have no permits, and waits for that. Fails if one of them still runs.
Result<void> stop_services(Systemd& systemd, const Units& units);

/// Makes the next run_services() permit the unit without starting it, so that `systemctl start` works.
void skip_next_start(const std::string& unit);

/// The main function of `sluice internal-service`. Returns the status of the first unit if that has failed,
/// or if systemd was about to restart it, and otherwise 0.
Result<int> run_services(const std::string& mountpoint, const Units& units);

/// Withdraws the permits, and kills the processes of the units and of all containers that have the mount.
/// Returns once those have ended, or after a few seconds.
void kill_services(const std::string& mountpoint, const Units& units);

}  // namespace sluice
