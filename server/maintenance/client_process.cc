// Runs internal subcommands as ordinary clients of the mount. The simulator replaces this file at link time.
#include <sqlite3.h>

#include <algorithm>
#include <utility>

#include "base/command_text.h"
#include "base/subprocess.h"
#include "server/maintenance/database_files.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/database_header.h"

namespace sluice::server {
namespace {

constexpr auto kHelperDeadline = std::chrono::hours(6);

// Runs `sluice ARGUMENTS... <input`, where `input` may be empty. Returns its standard error, as the error
// message if it fails.
Result<std::string> run_sluice(std::vector<std::string> arguments, const std::string& input,
                               const std::function<bool()>& cancelled) {
  const std::string what = shell_command("sluice {}", arguments.front());
  UniqueFd file;
  if (const int err =
          input.empty() ? 0 : confined::open_regular(confined::absolute(input), O_RDONLY, 0, file))
    return errno_error("open " + input, err);
  SpawnOptions options;
  if (file) options.descriptors[STDIN_FILENO] = file.get();
  options.argv = std::move(arguments);
  options.subcommand = true;
  options.signals = ChildSignals::unblocked;
  // SQLite rolls back the transaction of a killed child. A kill in replace_target() leaves its copy.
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

Result<void> finish_undo_in_child(const std::string& point, const std::function<bool()>& cancelled) {
  TRY(run_sluice({"internal-finish-undo", "--", point}, "", cancelled));
  return {};
}

Result<std::string> integrity_check_in_child(const std::string& path,
                                             const std::function<bool()>& cancelled) {
  return run_sluice({"internal-integrity"}, path, cancelled);
}

// The error is not Errc::corrupt, because a new snapshot would have the same pages.
Result<std::string> quick_check_in_child(const std::string& path, const std::function<bool()>& cancelled) {
  std::array<std::byte, sqlite::kDatabaseHeaderSize> header{};
  UniqueFd file;
  if (const int err = confined::open_regular(confined::absolute(path), O_RDONLY, 0, file))
    return errno_error("open " + path, err);
  TRY(read_full(file.get(), 0, header, path));
  if (!sqlite::looks_like_database(header)) return std::string(kNotChecked) + "the database is encrypted";
  TRY_ASSIGN(const std::string findings, run_sluice({"internal-integrity", "--quick"}, path, cancelled));
  if (findings == "ok") return std::string();
  // A newer SQLite may have written a schema that this one cannot parse.
  constexpr std::size_t kWriterVersionAt = 96;
  const bool is_newer =
      std::cmp_greater(load_be<std::uint32_t>(header.data() + kWriterVersionAt), sqlite3_libversion_number());
  if (is_newer && findings.ends_with("syntax error")) return std::string(kNotChecked) + findings;
  if (findings.starts_with(kNotChecked)) return findings;
  std::string line = findings.substr(0, 300);
  std::ranges::replace(line, '\n', ' ');
  return make_error(
      Errc::io, "the database was damaged before its upload; restore an earlier point. quick_check: " + line);
}

}  // namespace sluice::server
