#include "host/instance.h"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>

#include "base/os.h"

namespace sluice::host {

std::vector<Instance> installed_instances() {
  std::vector<Instance> instances;
  for (const DirEntry& entry :
       value_or(real_file_system().list(kConfigDirectory), {}, "other users than root may not list it"))
    if (const Instance one{entry.name}; ::access(one.config_file().c_str(), R_OK) == 0)
      instances.push_back(one);
  std::ranges::sort(instances, {}, &Instance::name);
  return instances;
}

bool path_exists(const std::string& path) {
  struct stat st{};
  return ::lstat(path.c_str(), &st) == 0;
}

}  // namespace sluice::host
