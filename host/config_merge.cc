#include "host/config_merge.h"

#include <algorithm>
#include <sstream>

#include "config/config.h"

namespace sluice::host {
namespace {

struct ConfigLine {
  std::string key;  ///< dotted; that of the line above if it continues a value; empty for a comment
  std::string text;
};

std::vector<ConfigLine> config_lines(const std::string& config) {
  std::vector<ConfigLine> lines;
  std::istringstream input(config);
  std::string section, key;
  std::size_t section_indent = 0;
  for (std::string text; std::getline(input, text);) {
    const std::size_t indent = text.find_first_not_of(' ');
    if (indent == std::string::npos || text[indent] == '#') {
      lines.push_back({"", text});
      continue;
    }
    const std::string name = text.substr(indent, text.find(':') - indent);
    if (indent == 0 && text[0] != '-') {
      key = section = name;
      section_indent = 0;
    } else if (!find_config_key(section) && section != "exec" && text[indent] != '-' &&
               (section_indent == 0 || indent == section_indent)) {
      key = section + "." + name;
      section_indent = indent;
    }
    lines.push_back({key, text});
  }
  return lines;
}

/// Replaces the lines of `wanted.key`, or adds one at the end of its section.
void set_line(std::vector<ConfigLine>& lines, ConfigLine wanted) {
  const std::string section = wanted.key.substr(0, wanted.key.find('.'));
  const auto is_in_section = [&section](const ConfigLine& line) {
    return (line.key + ".").starts_with(section + ".");
  };
  auto place = std::ranges::find(lines, wanted.key, &ConfigLine::key);
  if (place == lines.end() && std::ranges::any_of(lines, is_in_section))
    place = std::find_if(lines.rbegin(), lines.rend(), is_in_section).base();
  const auto sibling = std::ranges::find_if(
      lines, [&](const ConfigLine& line) { return line.key.starts_with(section + "."); });
  if (sibling != lines.end() && section != wanted.key)
    wanted.text.replace(0, wanted.text.find_first_not_of(' '), sibling->text.find_first_not_of(' '), ' ');
  const auto index = place - lines.begin();
  std::erase_if(lines, [&wanted](const ConfigLine& line) { return line.key == wanted.key; });
  lines.insert(lines.begin() + index, std::move(wanted));
}

}  // namespace

std::string merge_config(const std::string& edited, const std::string& before, const std::string& after) {
  std::vector<ConfigLine> lines = config_lines(edited);
  const std::vector<ConfigLine> former = config_lines(before);
  const std::vector<ConfigLine> wanted = config_lines(after);
  for (const ConfigLine& old : former) {
    const bool is_section = old.text.ends_with(':');  // it may have further keys of the user
    if (!old.key.empty() && !is_section && std::ranges::count(wanted, old.key, &ConfigLine::key) == 0)
      std::erase_if(lines, [&old](const ConfigLine& line) { return line.key == old.key; });
  }
  for (const ConfigLine& line : wanted) {
    const auto old = std::ranges::find(former, line.key, &ConfigLine::key);
    if (!line.key.empty() && (old == former.end() || old->text != line.text)) set_line(lines, line);
  }
  std::string merged;
  for (const ConfigLine& line : lines) merged += line.text + "\n";
  return merged;
}

}  // namespace sluice::host
