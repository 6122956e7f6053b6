#include "config/environment_file.h"

#include <algorithm>
#include <array>
#include <cstdlib>

#include "base/input_file.h"
#include "base/subprocess.h"
#include "config/dotenv.h"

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

Result<std::vector<std::string>> read_variables(const std::string& path, Dollar dollar) {
  TRY_ASSIGN(const std::string text, read_text_file(path));
  Result<std::vector<std::string>> variables = parse_dotenv(text, dollar);
  if (variables.has_value()) return variables;
  return make_error(Errc::invalid_argument, path + ":" + variables.error().message);
}

}  // namespace

Result<std::vector<std::string>> read_environment_file(const std::string& path) {
  return read_variables(path, Dollar::expands);
}

std::string bucket_variables() {
  std::string text;
  for (const std::string& variable : own_bucket_variables()) text += dotenv_line(variable);
  return text;
}

Result<void> use_credentials_file(const std::string& path) {
  if (path.empty()) return {};
  TRY_ASSIGN(const auto variables, read_variables(path, Dollar::is_text));
  const auto name_of = [](const std::string& variable) { return variable.substr(0, variable.find('=')); };
  for (const std::string& variable : own_bucket_variables()) ::unsetenv(name_of(variable).c_str());
  for (const std::string& variable : variables)
    ::setenv(name_of(variable).c_str(), variable.c_str() + variable.find('=') + 1, 1);
  return {};
}

}  // namespace sluice
