#include "config/dotenv.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <map>
#include <optional>

#include "base/utf8.h"

namespace sluice {
namespace {

constexpr std::string_view kBlanks = " \t";
constexpr std::string_view kVariableCharacters =
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_0123456789";
/// Linux passes no longer variable to a program (MAX_ARG_STRLEN).
constexpr std::size_t kMaxValueBytes = std::size_t{128} << 10;

std::string_view take_first(std::string_view& text, std::size_t count) {
  const std::string_view taken = text.substr(0, count);
  text.remove_prefix(taken.size());
  return taken;
}

bool take_prefix(std::string_view& text, std::string_view prefix) {
  if (!text.starts_with(prefix)) return false;
  text.remove_prefix(prefix.size());
  return true;
}

std::string_view take_blanks(std::string_view& text) {
  return take_first(text, text.find_first_not_of(kBlanks));
}

/// Empty unless `text` begins with a name that can follow a dollar sign.
std::string take_reference(std::string_view& text) {
  if (text.find_first_of("0123456789") == 0) return {};
  return std::string(take_first(text, text.find_first_not_of(kVariableCharacters)));
}

/// Compose drops Unicode's other spaces around a value too, and a shell does not.
bool has_odd_space_at_an_end(std::string_view value) {
  constexpr std::array kSpaces{"\v",     "\f",     "\u0085", "\u00a0", "\u1680", "\u2000", "\u2001",
                               "\u2002", "\u2003", "\u2004", "\u2005", "\u2006", "\u2007", "\u2008",
                               "\u2009", "\u200a", "\u2028", "\u2029", "\u202f", "\u205f", "\u3000"};
  return std::ranges::any_of(
      kSpaces, [value](const char* space) { return value.starts_with(space) || value.ends_with(space); });
}

Error bad_line(std::string why) {
  return make_error(Errc::invalid_argument, std::move(why));
}

class DotenvParser {
 public:
  DotenvParser(std::string_view text, Dollar dollar) : text_(text), rest_(text), dollar_(dollar) {}

  Result<std::vector<std::string>> parse() {
    std::vector<std::string> variables;
    while (true) {
      take_first(rest_, rest_.find_first_not_of(" \t\n"));
      if (rest_.empty()) return variables;
      const std::string_view before = text_.substr(0, text_.size() - rest_.size());
      const Result<void> read = rest_.starts_with('#') ? end_line() : read_variable(variables);
      if (read.has_error())
        return bad_line(fmt::format("{}: {}", std::ranges::count(before, '\n') + 1, read.error().message));
    }
  }

 private:
  Result<void> read_variable(std::vector<std::string>& variables) {
    if (take_prefix(rest_, "export ") || take_prefix(rest_, "export\t")) take_blanks(rest_);
    const std::string name(
        take_first(rest_, rest_.find_first_not_of(std::string(kVariableCharacters) + ".-")));
    take_blanks(rest_);
    if (name.empty() || name.starts_with('-') || !(take_prefix(rest_, "=") || take_prefix(rest_, ":")))
      return bad_line("this is not NAME=VALUE");
    if (!take_blanks(rest_).empty() && rest_.starts_with('#'))
      return bad_line("Compose would take this comment for the value; write NAME='' before it");
    TRY_ASSIGN(const std::string value, take_prefix(rest_, "'")    ? read_quoted('\'')
                                        : take_prefix(rest_, "\"") ? read_quoted('"')
                                                                   : read_unquoted());
    TRY(end_line());
    if (!is_utf8(value)) return bad_line("the value is not UTF-8; save the file as UTF-8");
    total_bytes_ += value.size();
    if (value.size() > kMaxValueBytes || total_bytes_ > 16 * kMaxValueBytes)
      return bad_line("the value is too long for a variable");
    values_[name] = value;
    variables.push_back(name + "=" + value);
    return {};
  }

  /// Skips a comment.
  Result<void> end_line() {
    take_blanks(rest_);
    const std::string_view tail = take_first(rest_, rest_.find('\n'));
    if (!tail.empty() && !tail.starts_with('#')) return bad_line("text follows the closing quote");
    return check_is_one_line(tail);
  }

  static Result<void> check_is_one_line(std::string_view text) {
    if (text.find('\r') == std::string_view::npos) return {};
    return bad_line(
        "a carriage return is within the line; save the file with the line ends of Unix or Windows");
  }

  Result<std::string> read_unquoted() {
    const std::string_view line = rest_.substr(0, rest_.find('\n'));
    std::string_view value = take_first(rest_, std::min(line.size(), line.find(" #")));
    TRY(check_is_one_line(value));
    value = value.substr(0, value.find_last_not_of(kBlanks) + 1);
    if (has_odd_space_at_an_end(value))
      return bad_line("the value begins or ends with an unusual space; remove it, or quote the value");
    if (dollar_ == Dollar::expands) return substitute(value);
    if (value.find("${") != std::string_view::npos) return no_variables();
    return std::string(value);
  }

  Result<std::string> read_quoted(char quote) {
    constexpr std::string_view kEscapes = "abfnrtv\\";
    constexpr std::string_view kMeanings = "\a\b\f\n\r\t\v\\";
    std::string value;
    while (!take_prefix(rest_, {&quote, 1})) {
      if (rest_.size() < 2) return bad_line("the quote is not closed");
      const std::string_view next = take_first(rest_, rest_.starts_with('\\') ? 2 : 1);
      const char last = next.back();
      if (next == "$" && quote == '"' && dollar_ == Dollar::is_text && rest_.starts_with('{'))
        return no_variables();
      if (next.size() == 1 || last == quote)
        value += last;
      else if (quote == '"' && last == '$')
        value += dollar_ == Dollar::expands ? "$$" : "$";
      else if (quote == '"' && last == '0')
        return bad_line("octal escapes are not supported; write the character itself, or use single quotes");
      else if (quote == '"' && kEscapes.find(last) != std::string_view::npos)
        value += kMeanings[kEscapes.find(last)];
      else
        value += next;
    }
    return quote == '"' && dollar_ == Dollar::expands ? substitute(value) : value;
  }

  Result<std::string> substitute(std::string_view text) const {
    std::string value;
    while (!text.empty() && value.size() <= kMaxValueBytes) {
      value += take_first(text, text.find('$'));
      if (!take_prefix(text, "$")) break;
      if (take_prefix(text, "{")) {
        TRY_ASSIGN(const std::string part, substitute_braces(text));
        value += part;
      } else if (const std::string name = take_reference(text); !name.empty()) {
        TRY_ASSIGN(const auto found, look_up(name));
        if (!found) return unset();
        value += *found;
      } else {
        take_prefix(text, "$");
        value += '$';
      }
    }
    return value;
  }

  /// Takes NAME}, or NAME with one of :- - :+ + :? ? and a word before the brace.
  Result<std::string> substitute_braces(std::string_view& text) const {
    std::string_view word = take_first(text, text.find_first_of("{}\n"));
    const std::string name = take_reference(word);
    const bool has_colon = take_prefix(word, ":");
    const std::string_view operation = take_first(word, 1);
    if (!take_prefix(text, "}") || name.empty() ||
        (operation.find_first_of("-+?") != 0 && (has_colon || !operation.empty())))
      return bad_line(
          "this is not ${NAME} or ${NAME:-DEFAULT} without further braces; for plain text, use single "
          "quotes");
    TRY_ASSIGN(const auto found, look_up(name));
    const bool is_set = found && !(has_colon && found->empty());
    if (operation == "+") return is_set ? substitute(word) : std::string();
    if (is_set) return *found;
    return operation == "-" ? substitute(word) : unset();
  }

  // Compose prefers its own environment. Here that is root's, with the bucket's keys, and the application's
  // user may have written the file.
  Result<std::optional<std::string>> look_up(const std::string& name) const {
    const auto found = values_.find(name);
    const std::optional<std::string> value =
        found != values_.end() ? std::optional(found->second) : std::nullopt;
    const char* const inherited = std::getenv(name.c_str());  // NOLINT(concurrency-mt-unsafe): see the header
    if (inherited == nullptr || value == inherited) return value;
    return bad_line("Compose would take $" + name +
                    " from this shell; write its value, or unset it in the shell");
  }

  static Error no_variables() {
    return bad_line("this file cannot refer to variables; for plain text, use single quotes");
  }

  static Error unset() {
    return bad_line("a $ names a variable that no earlier line sets; for a dollar sign, use single quotes");
  }

  std::string_view text_;
  std::string_view rest_;
  Dollar dollar_;
  std::map<std::string, std::string> values_;
  std::size_t total_bytes_ = 0;
};

}  // namespace

Result<std::vector<std::string>> parse_dotenv(std::string_view text, Dollar dollar) {
  return DotenvParser(text, dollar).parse();
}

std::string dotenv_line(std::string_view variable) {
  std::string line(take_first(variable, variable.find('=') + 1));
  if (variable.find_first_not_of(std::string(kVariableCharacters) + "+,-./:=@") == std::string_view::npos)
    return line + std::string(variable) + "\n";
  line += '"';
  for (const char c : variable) {
    if (c == '"' || c == '\\' || c == '$' || c == '\r') line += '\\';
    line += c == '\r' ? 'r' : c;
  }
  return line + "\"\n";
}

}  // namespace sluice
