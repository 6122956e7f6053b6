#include "base/command_text.h"

#include <algorithm>
#include <boost/algorithm/string/classification.hpp>
#include <boost/algorithm/string/replace.hpp>
#include <boost/algorithm/string/split.hpp>
#include <optional>

#include "base/check.h"
#include "base/utf8.h"

namespace sluice {
namespace {

bool is_plain_in_shell(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') ||
         std::string_view("/._-:=@+,").find(c) != std::string_view::npos;
}

// fish reads a backslash in '' as an escape. U+2000 to U+207F and U+061C have the invisible characters that a
// browser or a terminal may not copy.
bool fits_single_quotes(std::string_view text) {
  return printable(text) == text &&
         std::ranges::none_of(std::array{"`", "\\", "\xe2\x80", "\xe2\x81", "\xd8\x9c"},
                              [text](const char* part) { return text.find(part) != std::string_view::npos; });
}

}  // namespace

std::string shell_word(std::string_view text) {
  // zsh expands a leading '='.
  if (!text.empty() && text.front() != '=' && std::ranges::all_of(text, is_plain_in_shell))
    return std::string(text);
  if (fits_single_quotes(text)) return "'" + boost::replace_all_copy(std::string(text), "'", "'\\''") + "'";
  std::string word = "$'";
  for (const char c : text)
    word += is_plain_in_shell(c) ? std::string(1, c) : fmt::format("\\{:03o}", static_cast<unsigned char>(c));
  return word + "'";
}

std::string fill_command(std::string_view pattern, const std::vector<std::vector<std::string>>& values) {
  std::vector<std::string> words;
  boost::split(words, pattern, boost::is_any_of(" "));
  const auto is_long_option = [](const std::string& word) { return word.starts_with("--"); };
  std::optional<std::ptrdiff_t> first_operand;
  bool has_dash = false;
  std::vector<std::string> filled;
  auto value = values.begin();
  for (auto word = words.begin(); word != words.end(); ++word) {
    if (*word == "{}" && word != words.begin() && !is_long_option(word[-1]) && value != values.end()) {
      if (!first_operand) first_operand = word - words.begin();
      has_dash = has_dash || (!value->empty() && value->front().starts_with('-'));
    }
    std::string& text = filled.emplace_back(*word);
    for (std::size_t at = text.find("{}"); at != std::string::npos; at = text.find("{}", at), ++value) {
      CHECK(value != values.end());
      std::string quoted;
      for (const std::string& one : *value) quoted += (quoted.empty() ? "" : " ") + shell_word(one);
      text.replace(at, 2, quoted);
      at += quoted.size();
    }
  }
  CHECK(value == values.end());
  if (has_dash && first_operand) {
    const auto options = std::find_if(words.begin() + *first_operand, words.end(), is_long_option);
    filled.insert(std::rotate(filled.begin() + *first_operand, filled.begin() + (options - words.begin()),
                              filled.end()),
                  "--");
  }
  return fmt::format("{}", fmt::join(filled, " "));
}

std::string repeated_option(std::string_view option, const std::vector<std::string>& values) {
  std::string text;
  for (const std::string& value : values)
    text += fmt::format("{}{} {}", text.empty() ? "" : " ", option, shell_word(value));
  return text;
}

}  // namespace sluice
