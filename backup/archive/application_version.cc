#include "backup/archive/application_version.h"

#include <fmt/format.h>

#include <sstream>

namespace sluice::backup {

// The first line is "before" or "after". Each further one has a name and the fields, separated by tabs.
std::string encode_version(const VersionRecord& record) {
  std::string text = record.precedes_start ? "before\n" : "after\n";
  for (const auto& [name, one] : record.version)
    text += fmt::format("{}\t{}\t{}\t{}\n", name, one.id, one.label, one.source);
  return text;
}

VersionRecord decode_version(std::string_view text) {
  VersionRecord record{{}, text.starts_with("before\n")};
  std::istringstream lines{std::string(text)};
  for (std::string line; std::getline(lines, line);) {
    std::istringstream fields(line);
    std::string name;
    Component one;
    for (std::string* field : {&name, &one.id, &one.label, &one.source}) std::getline(fields, *field, '\t');
    if (!one.id.empty()) record.version[name] = one;
  }
  return record;
}

std::set<std::string> updated_components(const ApplicationVersion& from, const ApplicationVersion& to) {
  std::set<std::string> names;
  for (const auto& [name, one] : to)
    if (from.contains(name) && from.at(name).id != one.id) names.insert(name);
  return names;
}

std::string describe_update(const ApplicationVersion& from, const ApplicationVersion& to) {
  std::string text;
  for (const std::string& name : updated_components(from, to))
    text += fmt::format("{}{} from {} to {}", text.empty() ? "" : ", ", name, from.at(name).label,
                        to.at(name).label);
  return text;
}

}  // namespace sluice::backup
