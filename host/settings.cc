#include "host/settings.h"

#include <filesystem>

#include "base/command_text.h"
#include "base/os.h"
#include "base/utf8.h"
#include "host/files.h"
#include "host/instance.h"
#include "process/exit_code.h"
#include "process/settings_files.h"

namespace sluice::host {
namespace {

bool is_below_any(const std::string& path, const std::vector<std::string>& roots) {
  return std::ranges::any_of(
      roots, [&path](const std::string& root) { return (path + "/").starts_with(root + "/"); });
}

}  // namespace

std::vector<std::string> suggest_settings(const Unit& service, const std::string& compose,
                                          const std::string& directory) {
  std::vector<std::string> candidates = service.environment_files;
  if (compose.empty()) {
    // Packages keep their settings under the name of their service.
    const std::string name = service.id.substr(0, service.id.find_first_of("@."));
    candidates.insert(candidates.begin(),
                      {"/etc/" + name, "/etc/" + name.substr(0, name.find('-')), "/etc/" + name + ".conf",
                       "/etc/" + name + ".ini", "/etc/default/" + name});
    for (const std::string& word : service.command)
      if (const std::size_t at = word.find("/etc/"); at != std::string::npos)
        candidates.push_back(word.substr(at));
  } else {
    const std::string project = std::filesystem::is_directory(compose) ? compose : parent_directory(compose);
    for (const char* name :
         {"/.env", "/compose.yaml", "/compose.yml", "/docker-compose.yml", "/docker-compose.yaml"})
      candidates.push_back(project + name);
  }
  std::vector<std::string> found;
  for (const std::string& path : candidates)
    if (path != "/etc/" && path_exists(path) && !is_below_any(path, found) &&
        !is_below_any(path, {directory}) && read_local_settings({path}).has_value())
      found.push_back(path);
  return found;
}

Result<backup::Settings> choose_settings(backup::Settings stored, const std::vector<std::string>& named,
                                         bool is_confirmed) {
  // A machine that was hacked may have written the backup, so the operator decides where files may go.
  for (const std::string& root : stored.roots)
    if (!is_below_any(root, named))
      return make_error(
          Errc::invalid_argument,
          fmt::format("the backup has the application's settings too; add {}",
                      repeated_option("--settings", {stored.roots.begin(), stored.roots.end()})));
  backup::Settings chosen;
  std::vector<std::string> existing;
  for (const std::string& path : differing_settings(stored)) {
    if (!is_below_any(path, named)) continue;
    chosen.files[path] = stored.files[path];
    if (path_exists(path)) existing.push_back(path);
  }
  if (existing.empty() || is_confirmed) return chosen;
  const std::string question =
      fmt::format("the backup has other settings than this machine: {}", fmt::join(existing, ", "));
  const std::optional<bool> answer = ask_user(question + ". Use those of the backup?");
  if (!answer)
    return make_error(
        Errc::invalid_argument,
        question + ". Add --yes to use those of the backup; the present files are then set aside");
  if (!*answer)
    for (const std::string& path : existing) chosen.files.erase(path);
  return chosen;
}

Result<void> restore_settings(const backup::Settings& chosen, const std::string& place_aside) {
  for (const auto& [path, file] : chosen.files) {
    TRY_ASSIGN(const backup::Settings present, read_local_settings({path}));
    if (present.files.contains(path)) TRY(write_settings_file(place_aside + path, present.files.at(path)));
    TRY(write_settings_file(path, file));
    print_line("restored " + path +
               (present.files.empty() ? "" : "; the former file is " + place_aside + path));
  }
  return {};
}

Result<void> show_former_settings(const backup::Settings& former, const std::string& data_dir) {
  for (const std::string& path : differing_settings(former)) {
    if (S_ISDIR(former.files.at(path).mode)) continue;
    if (data_dir.empty()) {
      print_line(
          path +
          " has changed since then. The undo would leave it alone, and save a copy of the former version.");
      continue;
    }
    TRY_ASSIGN(const std::string directory, canonical_path(data_dir));
    const std::string copy = directory + "/former-settings" + path;
    TRY(write_settings_file(copy, former.files.at(path)));
    print_line(
        printable(path + " has changed since then, and stays as it is. Its former version is " + copy));
  }
  return {};
}

}  // namespace sluice::host
