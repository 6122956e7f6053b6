#include "host/instance.h"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>

#include "base/os.h"
#include "config/mount_arguments.h"

namespace sluice::host {

std::vector<Instance> installed_instances(const std::string& root) {
  std::vector<Instance> instances;
  for (const DirEntry& entry : value_or(real_file_system().list(root + kConfigDirectory), {},
                                        "other users than root may not list it"))
    if (const Instance one{entry.name, root}; ::access(one.config_file().c_str(), R_OK) == 0)
      instances.push_back(one);
  std::ranges::sort(instances, {}, &Instance::name);
  return instances;
}

std::optional<Instance> find_instance(const std::string& name_or_path, const std::string& root) {
  const std::string path = value_or(canonical_path(name_or_path), name_or_path, "it may be a name");
  for (const Instance& instance : installed_instances(root)) {
    const Result<Config> config = instance.read_config();
    if (instance.name == name_or_path || (config.has_value() && config->mountpoint == path)) return instance;
  }
  return std::nullopt;
}

Result<Config> Instance::read_config() const {
  const auto mistake = [](std::string message) {
    return make_error(Errc::invalid_argument, std::move(message));
  };
  MountArguments arguments;
  arguments.config_file = config_file();
  const Result<Config> config = make_config(arguments);
  if (config.has_error()) return mistake(config.error().message.substr(0, config.error().message.find('\n')));
  if (config->data_dir != data_dir())
    return mistake(fmt::format("data.dir in {} must stay {}; to move the data, unprotect it first",
                               config_file(), data_dir()));
  if (config->name != name) return mistake(config_file() + " needs the line `name: " + name + "`");
  // The application's user may own a parent directory, and could put a link to any other directory there.
  if (const std::string real =
          value_or(canonical_path(config->mountpoint), config->mountpoint, "it may not exist yet");
      real != config->mountpoint)
    return mistake(
        fmt::format("{} leads through a symbolic link to {}; if that is right, write it as fuse.dir in {}",
                    config->mountpoint, real, config_file()));
  return config;
}

bool path_exists(const std::string& path) {
  struct stat st{};
  return ::lstat(path.c_str(), &st) == 0;
}

}  // namespace sluice::host
