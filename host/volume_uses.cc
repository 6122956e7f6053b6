#include "host/volume_uses.h"

#include <filesystem>
#include <fstream>
#include <regex>

#include "base/os.h"
#include "process/processes.h"

namespace sluice::host {
namespace {

std::string name_user(const std::string& process, const MountEntry& mount) {
  if (!is_in_container(process)) return mount.path;
  std::string groups;
  std::getline(std::ifstream("/proc/" + process + "/cgroup"), groups, '\0');
  std::smatch id;
  return std::regex_search(groups, id, std::regex("([0-9a-f]{12})[0-9a-f]{52}")) ? id.str(1)
                                                                                 : describe_process(process);
}

}  // namespace

VolumeUses find_volume_uses(const std::string& mountpoint) {
  const MountEntry present = mounted_at(mountpoint);
  VolumeUses uses;
  std::set<std::string> namespaces;
  for (const std::string& process : other_processes()) {
    std::error_code ended;
    if (!namespaces.insert(std::filesystem::read_symlink("/proc/" + process + "/ns/mnt", ended)).second)
      continue;
    for (const MountEntry& mount : list_mounts(process)) {
      if (mount.path.ends_with(mountpoint)) continue;  // the mount itself, or a view of the whole machine
      if (!present.type.empty() && mount.device == present.device)
        uses.working.insert(name_user(process, mount));
      else if (mount.source == volume_mount_source(mountpoint))
        uses.lost.insert(name_user(process, mount));
    }
  }
  return uses;
}

}  // namespace sluice::host
