// Runs internal subcommands as ordinary clients of the mount. The simulator replaces this file at link time.
#include "base/subprocess.h"
#include "server/maintenance/database_files.h"

namespace sluice::server {
namespace {

constexpr auto kRestoreDeadline = std::chrono::hours(6);

// Runs `sluice ARGUMENTS...`. If it fails, its standard error becomes the error message.
Result<void> run_sluice(std::vector<std::string> arguments, std::chrono::seconds limit,
                        const std::function<bool()>& cancelled) {
  const std::string what = "sluice " + arguments.front();
  SpawnOptions options;
  options.argv = std::move(arguments);
  options.subcommand = true;
  options.signals = ChildSignals::unblocked;
  // Killing the child is safe: SQLite rolls its transaction back.
  TRY_ASSIGN(const ProcessOutcome outcome, run_process(std::move(options), limit, cancelled));
  if (outcome.timed_out)
    return make_error(Errc::cancelled, what + " was cancelled or timed out; the database is unchanged");
  if (outcome.exit_code == 0) return {};
  std::string message = outcome.message;
  if (message.empty()) message = what + " exited with status " + std::to_string(outcome.exit_code);
  const bool busy = message.find("busy: ") != std::string::npos;
  return make_error(busy ? Errc::busy : Errc::io, message);
}

}  // namespace

Result<void> restore_in_child(const std::string& source, const std::string& destination,
                              const std::function<bool()>& cancelled) {
  return run_sluice({"internal-restore", source, destination}, kRestoreDeadline, cancelled);
}

}  // namespace sluice::server
