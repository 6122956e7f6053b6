#include "cli/backup_support.h"

#include <CLI/CLI.hpp>

#include "host/restore/time_phrase.h"

namespace sluice::cli {
void add_key_option(CLI::App* command, std::string& key_file) {
  command->add_option("--backup-key-file", key_file, "the keys of an encrypted backup")
      ->envname("SLUICE_BACKUP_KEY_FILE")
      ->check([](const std::string& path) { return path.empty() ? "is empty" : ""; })
      ->type_name("FILE");
}

CLI::Option* add_timestamp_option(CLI::App* command, std::string& timestamp, const std::string& help) {
  const auto normalize_timestamp = [](std::string& text) {
    const Result<std::int64_t> time_ms = host::parse_time_phrase(text, system_clock().wall_ms());
    if (time_ms.has_value()) text = format_utc(*time_ms);
    return time_ms.has_value() ? std::string() : time_ms.error().message;
  };
  return command
      ->add_option("--timestamp", timestamp,
                   help + ", such as '10 minutes ago', 'yesterday 14:00' or 2026-12-24T10:00:00Z")
      ->type_name("TIME")
      ->transform(CLI::Validator(normalize_timestamp, ""));
}

}  // namespace sluice::cli
