// Commands that Sluice prints for a person to paste into a shell. Every value in one goes through this file;
// tests/lint/commands checks that.
#pragma once

#include <fmt/format.h>

#include <string>
#include <string_view>
#include <type_traits>
#include <vector>

namespace sluice {

/// `text` as one word of a shell. The result is printable and has no backtick, so it survives a log, a
/// terminal and a message that cites it. What '' cannot carry in that way is written as $'\ooo'; a shell
/// without that syntax gets a wrong word, but runs nothing.
std::string shell_word(std::string_view text);

/// See shell_command(). Each value is a list of words.
std::string fill_command(std::string_view pattern, const std::vector<std::vector<std::string>>& values);

/// Replaces each {} of `pattern` by the next value, quoted: a string, a number, or a vector of words.
///
/// A {} that is a word of its own, and follows no long option, is an operand. If an operand begins with a
/// dash, the operands come last, after `--`. So write a long flag that takes no value after the operands.
template <class... Values>
std::string shell_command(std::string_view pattern, const Values&... values) {
  [[maybe_unused]] const auto words = []<class Value>(const Value& value) -> std::vector<std::string> {
    if constexpr (std::is_same_v<Value, std::vector<std::string>>)
      return value;
    else
      return {fmt::format("{}", value)};
  };
  return fill_command(pattern, {words(values)...});
}

/// shell_command() in backticks, for a sentence.
template <class... Values>
std::string cited_command(std::string_view pattern, const Values&... values) {
  return '`' + shell_command(pattern, values...) + '`';
}

/// Such as "--file a --file 'b c'".
std::string repeated_option(std::string_view option, const std::vector<std::string>& values);

}  // namespace sluice
