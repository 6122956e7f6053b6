// The service manager; see org.freedesktop.systemd1(5).
#pragma once

#include <memory>
#include <optional>

#include "process/processes.h"

namespace sluice {

struct Unit {
  enum class State { inactive, activating, active, deactivating, failed };

  std::string id;          ///< differs from the requested name if that is an alias
  std::string load_state;  ///< such as "loaded", "not-found" or "masked"
  State state = State::inactive;
  bool has_job = false;         ///< a start or a stop is queued
  bool awaits_restart = false;  ///< it has ended, and systemd will start it again
  bool has_succeeded = true;    ///< in its last run
  bool is_enabled = false;
  bool is_disabled = false;  ///< a unit without an [Install] section is neither
  bool runs_once = false;    ///< like a migration, or the service of a timer
  int restarts = 0;
  std::optional<int> exit_status{};  ///< of its last main process, unless a signal has ended that
  pid_t main_process = 0;
  std::string user{};  ///< empty for root
  std::string group{};
  bool has_dynamic_user = false;
  /// The directories that systemd creates for it, such as /var/lib/NAME for StateDirectory=NAME.
  std::vector<std::string> directories{};
  std::vector<std::string> drop_ins{};  ///< paths
  std::string file{};                   ///< its unit file
  std::vector<std::string> command{};   ///< the executable of its first ExecStart, and the arguments
  std::vector<std::string> environment_files{};
  Units dependents{};  ///< its sockets, and the units that stop together with it

  bool is_loaded() const { return load_state == "loaded"; }
  bool is_down() const { return state == State::inactive || state == State::failed; }
};

/// Thread-safe. The functions block. Errc::io has systemd's own message.
class Systemd {
 public:
  enum class Job { start, stop, restart };

  virtual ~Systemd() = default;
  /// Also succeeds for a unit that does not exist.
  virtual Result<Unit> show(const std::string& unit) = 0;
  /// Queues a job for each unit, and waits for them without a limit. Fails if one fails or is cancelled.
  virtual Result<void> run(Job job, const Units& units) = 0;
  /// Does not wait.
  virtual Result<void> queue(Job job, const Units& units) = 0;
  /// Like `systemctl enable` or `disable`, including the reload.
  virtual Result<void> set_enabled(const Units& units, bool is_enabled) = 0;
  /// Makes systemd read the units' files again.
  virtual Result<void> reload() = 0;
  /// Lets a unit start again that has failed too often.
  virtual void reset_failed(const std::string& unit) = 0;
  /// The unit's last lines in the journal; empty if they cannot be read.
  virtual std::string last_log(const std::string& unit) = 0;
};

/// Each call opens its own connection with sd-bus, so it does not matter if systemd restarts in between.
/// systemd must answer each request within `timeout`.
std::unique_ptr<Systemd> real_systemd(std::chrono::seconds timeout = std::chrono::seconds(90));

}  // namespace sluice
