#include "base/log.h"

#include <spdlog/pattern_formatter.h>
#include <spdlog/sinks/stdout_sinks.h>
#include <spdlog/spdlog.h>

#include <cstdio>
#include <exception>
#include <memory>

#include "base/utf8.h"

namespace sluice {
namespace {

// %* in the JSON pattern: the message with JSON's escapes.
class JsonMessageFlag final : public spdlog::custom_flag_formatter {
 public:
  void format(const spdlog::details::log_msg& message, const std::tm&, spdlog::memory_buf_t& out) override {
    // Names and paths are bytes, JSON is UTF-8.
    for (const char c : clean_utf8({message.payload.data(), message.payload.size()})) {
      if (const std::size_t at = kEscaped.find(c); at != std::string_view::npos) {
        out.push_back('\\');
        out.push_back(kEscapeLetters[at]);
      } else if (static_cast<unsigned char>(c) < 0x20) {
        fmt::format_to(fmt::appender(out), "\\u{:04x}", static_cast<unsigned>(c));
      } else {
        out.push_back(c);
      }
    }
  }
  std::unique_ptr<custom_flag_formatter> clone() const override {
    return std::make_unique<JsonMessageFlag>();
  }

 private:
  static constexpr std::string_view kEscaped = "\"\\\n\r\t";
  static constexpr std::string_view kEscapeLetters = "\"\\nrt";
};

// %* in the text pattern. Messages contain names that users chose.
class TextMessageFlag final : public spdlog::custom_flag_formatter {
 public:
  void format(const spdlog::details::log_msg& message, const std::tm&, spdlog::memory_buf_t& out) override {
    for (const char c : printable({message.payload.data(), message.payload.size()})) out.push_back(c);
  }
  std::unique_ptr<custom_flag_formatter> clone() const override {
    return std::make_unique<TextMessageFlag>();
  }
};

// spdlog creates its default logger on first use, which must not happen on two threads at once.
[[maybe_unused]] const spdlog::logger* const made_before_threads = spdlog::default_logger_raw();

spdlog::level::level_enum spdlog_level(LogLevel level) {
  switch (level) {
    case LogLevel::debug:
      return spdlog::level::debug;
    case LogLevel::info:
      return spdlog::level::info;
    case LogLevel::warning:
      return spdlog::level::warn;
    case LogLevel::error:
      break;
  }
  return spdlog::level::err;
}

}  // namespace

void log_formatted(LogLevel level, fmt::string_view format, fmt::format_args arguments) noexcept {
  try {
    spdlog::logger* logger = spdlog::default_logger_raw();
    if (logger == nullptr || !logger->should_log(spdlog_level(level))) return;
    fmt::memory_buffer text;
    fmt::vformat_to(fmt::appender(text), format, arguments);
    logger->log(spdlog_level(level), spdlog::string_view_t(text.data(), text.size()));
  } catch (const std::exception& e) {
    std::fprintf(stderr, "a log message cannot be formatted: %s\n", e.what());
  }
}

void silence_logging() {
  spdlog::set_level(spdlog::level::off);
}

void init_logging(const LogOptions& options) {
  auto logger = std::make_shared<spdlog::logger>("sluice", std::make_shared<spdlog::sinks::stderr_sink_mt>());
  auto formatter = std::make_unique<spdlog::pattern_formatter>(spdlog::pattern_time_type::utc);
  const std::string prefix = options.prefix;
  if (options.json) {
    formatter->add_flag<JsonMessageFlag>('*');
    formatter->set_pattern(R"({"time":"%Y-%m-%dT%H:%M:%S.%eZ","level":"%l","thread":%t,"message":")" +
                           prefix + R"(%*"})");
  } else {
    formatter->add_flag<TextMessageFlag>('*');
    formatter->set_pattern("%Y-%m-%dT%H:%M:%S.%eZ %l " + prefix + "%*");
  }
  logger->set_formatter(std::move(formatter));
  logger->set_level(options.debug ? spdlog::level::debug : spdlog::level::info);
  logger->flush_on(spdlog::level::info);
  spdlog::set_default_logger(std::move(logger));
}

}  // namespace sluice
