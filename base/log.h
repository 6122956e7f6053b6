// Logging: spdlog behind one function. LOG_INFO("applied {} on {}", txid, name). Formatting is fmt's; give
// types a fmt::formatter. Thread-safe. Never log page contents or SQL.
//
// Only log.cc includes spdlog, whose header adds seconds to each compilation.
#pragma once

#include <fmt/core.h>

#define LOG_DEBUG(...) ::sluice::log(::sluice::LogLevel::debug, __VA_ARGS__)
#define LOG_INFO(...) ::sluice::log(::sluice::LogLevel::info, __VA_ARGS__)
#define LOG_WARN(...) ::sluice::log(::sluice::LogLevel::warning, __VA_ARGS__)
#define LOG_ERROR(...) ::sluice::log(::sluice::LogLevel::error, __VA_ARGS__)

namespace sluice {

enum class LogLevel { debug, info, warning, error };

/// Skips messages below the configured level without formatting them. Reports formatting errors on standard
/// error.
void log_formatted(LogLevel level, fmt::string_view format, fmt::format_args arguments) noexcept;

template <class... Arguments>
void log(LogLevel level, fmt::format_string<Arguments...> format, Arguments&&... arguments) {
  log_formatted(level, format, fmt::make_format_args(arguments...));
}

struct LogOptions {
  bool json = false;        ///< one JSON object per line instead of text
  bool debug = false;       ///< include debug messages
  const char* prefix = "";  ///< of every message; has no '%' and nothing that JSON must escape
};

/// Sets up the process-wide logger on standard error. Call once, before other threads start.
void init_logging(const LogOptions& options);
/// Disables all logging. For fuzzers.
void silence_logging();

}  // namespace sluice
