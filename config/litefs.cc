#include "config/litefs.h"

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <map>

namespace sluice {

std::string find_litefs_config() {
  const char* const home = std::getenv("HOME");
  for (const std::filesystem::path directory : {".", home != nullptr ? home : ".", "/etc"}) {
    std::error_code error;
    if (std::filesystem::exists(directory / "litefs.yml", error)) return directory / "litefs.yml";
  }
  return {};
}

Config defaults_for(const std::string& config_file) {
  Config config;
  if (std::filesystem::path(config_file).filename().string().find("litefs") == std::string::npos)
    return config;
  config.mountpoint = "/litefs";
  config.data_dir = "/var/lib/litefs";
  config.listen = ":20202";
  config.advertises_hostname = true;
  return config;
}

std::vector<std::string> litefs_environment_warnings() {
  std::vector<std::string> warnings;
  for (const std::string name : {"LITEFS_CLOUD_TOKEN", "LITEFS_CLOUD_ENDPOINT"})
    if (std::getenv(name.c_str()) != nullptr)
      warnings.push_back(
          name +
          " has no effect: Sluice makes no backup to LiteFS Cloud; set backup.url, and remove the variable");
  return warnings;
}

std::vector<std::string> translate_litefs_flags(std::vector<std::string>& arguments) {
  static const std::map<std::string, std::string> kFlags = {
      {"config", "--config"},   {"no-expand-env", "--no-expand-env"},
      {"debug", "--debug"},     {"url", "--url"},
      {"name", "--name"},       {"if-candidate", "--if-candidate"},
      {"promote", "--promote"}, {"with-halt-lock-on", "--halt"},
      {"skip-unmount", ""},     {"fuse.debug", ""},
      {"tracing", ""},          {"v", ""}};
  std::vector<std::string> ignored;
  for (auto it = arguments.begin(); it != arguments.end() && *it != "--";) {
    const std::size_t dashes = it->starts_with("--") ? 2 : it->starts_with('-') ? 1 : 0;
    const std::size_t end = std::min(it->find('='), it->size());
    const auto flag = dashes == 0 ? kFlags.end() : kFlags.find(it->substr(dashes, end - dashes));
    if (flag != kFlags.end() && flag->second.empty()) ignored.push_back(*it);
    if (flag != kFlags.end()) it->replace(0, end, flag->second);
    it = flag != kFlags.end() && flag->second.empty() ? arguments.erase(it) : it + 1;
  }
  return ignored;
}

}  // namespace sluice
