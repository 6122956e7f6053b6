#include "api/missing_changes.h"

#include "base/clock.h"
#include "base/command_text.h"
#include "base/log.h"
#include "base/os.h"
#include "base/timestamp.h"

namespace sluice {

Result<void> warn_of_missing_changes(const std::string& data_dir, const std::string& message) {
  LOG_WARN("{}", message);
  return write_file_atomically(real_file_system(), data_dir + kMissingChangesFile,
                               as_bytes(format_utc(system_clock().wall_ms()) + ": " + message));
}

std::optional<Problem> find_missing_changes(const std::string& data_dir) {
  const std::string path = data_dir + kMissingChangesFile;
  const Result<Bytes> text = read_file(real_file_system(), path, 4096);
  if (text.has_error() && text.error().code == Errc::not_found) return std::nullopt;
  return Problem{
      ProblemKind::discarded_changes, Severity::warning,
      text.has_value() ? std::string(as_text(*text)) : text.error().message,
      "check the application's latest data, and then end this warning with " + cited_command("rm {}", path)};
}

}  // namespace sluice
