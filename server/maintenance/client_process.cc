// Runs internal subcommands as ordinary clients of the mount. The simulator replaces this file at link time.
#include "base/subprocess.h"
#include "server/maintenance/database_files.h"

namespace sluice::server {
namespace {

constexpr auto kHelperDeadline = std::chrono::hours(6);

// Runs `sluice ARGUMENTS... <input`. Returns its standard error, as the error message if it fails.
Result<std::string> run_sluice(std::vector<std::string> arguments, const std::string& input,
                               const std::function<bool()>& cancelled) {
  const std::string what = "sluice " + arguments.front();
  UniqueFd file;
  if (const int err = confined::open_regular(confined::absolute(input), O_RDONLY, 0, file))
    return errno_error("open " + input, err);
  SpawnOptions options;
  options.descriptors[STDIN_FILENO] = file.get();
  options.argv = std::move(arguments);
  options.subcommand = true;
  options.signals = ChildSignals::unblocked;
  // SQLite rolls back the transaction of a killed child. A kill in overwrite_target() leaves a partial file.
  TRY_ASSIGN(const ProcessOutcome outcome, run_process(std::move(options), kHelperDeadline, cancelled));
  if (outcome.timed_out) return make_error(Errc::cancelled, what + " was cancelled or timed out");
  if (outcome.exit_code == 0) return outcome.message;
  std::string message = outcome.message;
  constexpr std::string_view kPrefix = "sluice: ";  // the command that prints this error adds its own
  if (message.starts_with(kPrefix)) message.erase(0, kPrefix.size());
  if (message.empty()) message = what + " exited with status " + std::to_string(outcome.exit_code);
  const bool busy = message.find("busy: ") != std::string::npos;
  return make_error(busy ? Errc::busy : Errc::io, message);
}

}  // namespace

Result<void> restore_in_child(const std::string& source, const std::string& mountpoint,
                              const std::string& destination, bool owner_only,
                              const std::function<bool()>& cancelled) {
  const auto restored = run_sluice(
      {"internal-restore", owner_only ? "--private=true" : "--private=false", "--", mountpoint, destination},
      source, cancelled);
  if (restored.has_value()) return {};
  Error error = restored.error();
  if (error.code == Errc::cancelled)
    error.message +=
        "; a readable database is unchanged, but repeat the import over a damaged or encrypted one";
  return error;
}

Result<std::string> integrity_check_in_child(const std::string& path,
                                             const std::function<bool()>& cancelled) {
  return run_sluice({"internal-integrity"}, path, cancelled);
}

}  // namespace sluice::server
