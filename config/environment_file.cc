#include "config/environment_file.h"

#include <boost/algorithm/string.hpp>
#include <cstdlib>
#include <sstream>

#include "base/os.h"
#include "base/subprocess.h"
#include "config/config.h"

namespace sluice {
namespace {

std::vector<std::string> own_bucket_variables() {
  std::vector<std::string> variables = environment_without({});
  std::erase_if(variables, [](const std::string& variable) {
    return std::ranges::none_of(
        std::array{"AWS_", "AZURE_", "GOOGLE_APPLICATION_CREDENTIALS=", "GCE_METADATA_", "STORAGE_EMULATOR_"},
        [&variable](const char* prefix) { return variable.starts_with(prefix); });
  });
  return variables;
}

}  // namespace

Result<std::vector<std::string>> read_environment_file(const std::string& path) {
  TRY_ASSIGN(const Bytes content, read_file(real_file_system(), path, 1u << 20));
  std::vector<std::string> variables;
  std::istringstream lines{std::string(as_text(content))};
  int number = 1;
  for (std::string line; std::getline(lines, line); ++number) {
    boost::trim(line);
    if (line.empty() || line.starts_with('#')) continue;
    if (line.starts_with("export ")) line.erase(0, line.find(' ') + 1);
    const std::size_t equals = line.find('=');
    if (equals == std::string::npos || !is_plain_name(line.substr(0, equals)))
      return make_error(Errc::invalid_argument, fmt::format("{}:{}: this is not NAME=VALUE", path, number));
    const char quote = line[equals + 1];
    if ((quote == '"' || quote == '\'') && line.size() > equals + 2 && line.back() == quote)
      line.erase(equals + 1, 1).pop_back();
    variables.push_back(line);
  }
  return variables;
}

std::string bucket_variables() {
  std::string text;
  for (const std::string& variable : own_bucket_variables()) text += variable + "\n";
  return text;
}

Result<void> use_credentials_file(const std::string& path) {
  if (path.empty()) return {};
  TRY_ASSIGN(const auto variables, read_environment_file(path));
  const auto name_of = [](const std::string& variable) { return variable.substr(0, variable.find('=')); };
  for (const std::string& variable : own_bucket_variables()) ::unsetenv(name_of(variable).c_str());
  for (const std::string& variable : variables)
    ::setenv(name_of(variable).c_str(), variable.c_str() + variable.find('=') + 1, 1);
  return {};
}

}  // namespace sluice
