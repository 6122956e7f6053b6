#include "backup/term/term_parts.h"

#include "backup/term/file_backup.h"

namespace sluice::backup {

void TermParts::schedule(Chore chore, Duration delay) const {
  chores.schedule(std::string(1, static_cast<char>(chore)), deadline_in(delay));
}

Duration TermParts::short_delay() const {
  return std::chrono::milliseconds(std::min(policy.upload_interval_ms, Policy().upload_interval_ms));
}

std::vector<std::string> TermParts::names_of(const std::string& name) const {
  if (!name.empty()) return {name};
  std::vector<std::string> names;
  for (const auto& database : local.list())
    if (!policy.excluded.matches(database->name())) names.push_back(database->name());
  return names;
}

bool TermParts::has_uploaded_backlog() const {
  return (files.uploader().has_uploaded() || local.manifest().file_count() == 0) &&
         uploads.has_uploaded(initial_databases);
}

std::int64_t TermParts::oldest_report_ms() const {
  constexpr std::int64_t kKeptReportMs = 7 * Policy::kDay;
  return local.clock().wall_ms() -
         (policy.retention_ms() == 0 ? kKeptReportMs : std::min(policy.retention_ms(), kKeptReportMs));
}

}  // namespace sluice::backup
