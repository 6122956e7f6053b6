// A named node that `sluice protect` has installed on this machine, and the places of its files.
#pragma once

#include <string>
#include <vector>

#include "base/errors.h"
#include "config/config.h"

namespace sluice::host {

inline const std::string kConfigDirectory = "/etc/sluice";
/// Has a directory for each volume of `sluice volumes`, with the sluice.yml of its last mount.
inline const std::string kVolumeDirectory = "/var/lib/sluice-volumes";
/// In that directory, a symbolic link to the socket of the volumes' service.
inline const std::string kVolumeServiceLink = "/.service";
inline const std::string kUnitDirectory = "/etc/systemd/system";

struct Instance {
  std::string name;
  std::string root{};  ///< precedes all paths; only tests set it

  std::string config_dir() const { return root + kConfigDirectory + "/" + name; }
  std::string config_file() const { return config_dir() + "/sluice.yml"; }
  std::string data_dir() const { return root + "/var/lib/sluice-" + name; }
  std::string unit_dir() const { return root + kUnitDirectory; }
  std::string unit() const { return "sluice@" + name + ".service"; }
  /// The node's unit starts only while this file exists. It exists only while the node has all the files.
  std::string node_drop_in() const { return unit_dir() + "/" + unit() + ".d/protect.conf"; }
  /// Exists from before the first file is moved until after the last one is back.
  std::string service_drop_in(const std::string& service) const {
    return unit_dir() + "/" + service + ".d/sluice-" + name + ".conf";
  }
  /// The service that `protect --compose` writes.
  std::string compose_service() const { return "sluice-compose-" + name + ".service"; }

  /// Reads config_file(). Errc::invalid_argument if it has a mistake, or no longer fits the instance.
  Result<Config> read_config() const;
};

/// The instances that have a configuration which this user can read, sorted by name.
std::vector<Instance> installed_instances(const std::string& root = "");
/// The one with this name, or with this directory.
std::optional<Instance> find_instance(const std::string& name_or_path, const std::string& root = "");

/// False also if `path` cannot be examined. Follows no link at its end.
bool path_exists(const std::string& path);

}  // namespace sluice::host
