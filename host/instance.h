// A named node that `sluice protect` has installed on this machine, and the places of its files.
#pragma once

#include <string>
#include <vector>

#include "base/errors.h"
#include "process/systemd.h"

namespace sluice::host {

inline const std::string kConfigDirectory = "/etc/sluice";
/// Has a directory for each volume of `sluice volumes`, with the sluice.yml of its last mount.
inline const std::string kVolumeDirectory = "/var/lib/sluice-volumes";
inline const std::string kUnitDirectory = "/etc/systemd/system";

struct Instance {
  std::string name;  ///< empty for the node of sluice.service, which has only a configuration and data

  std::string config_dir() const { return name.empty() ? kConfigDirectory : kConfigDirectory + "/" + name; }
  std::string config_file() const { return config_dir() + "/sluice.yml"; }
  std::string data_dir() const { return name.empty() ? "/var/lib/sluice" : "/var/lib/sluice-" + name; }
  std::string unit() const { return "sluice@" + name + ".service"; }
  /// The node's unit starts only while this file exists. It exists only while the node has all the files.
  std::string node_drop_in() const { return kUnitDirectory + "/" + unit() + ".d/protect.conf"; }
  /// Exists from before the first file is moved until after the last one is back.
  std::string service_drop_in(const std::string& service) const {
    return kUnitDirectory + "/" + service + ".d/sluice-" + name + ".conf";
  }
  /// The service that `protect --compose` writes.
  std::string compose_service() const { return "sluice-compose-" + name + ".service"; }
};

/// The instances that have a configuration which this user can read, sorted by name.
std::vector<Instance> installed_instances();

/// False also if `path` cannot be examined. Follows no link at its end.
bool path_exists(const std::string& path);

}  // namespace sluice::host
