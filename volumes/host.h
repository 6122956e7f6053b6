// What the volumes of one machine share: a configuration file and a directory (decision 0052).
#pragma once

#include <map>
#include <string>

#include "config/config.h"
#include "host/instance.h"

namespace sluice::volumes {

/// Settings by their dotted keys, or a volume's options by their names.
using Settings = std::map<std::string, std::string>;

/// Errc::invalid_argument unless `name` can name a volume.
Result<void> check_volume_name(const std::string& name);

/// Differs for two locations that have different objects.
inline std::string bucket_of(const backup::Location& location) {
  return location.url() + " " + location.option("endpoint");
}

/// Thread-safe. The methods read the configuration file at each call, so an edit applies to the next mount.
struct VolumeHost {
  std::string config_file = host::kConfigDirectory + "/volumes.yml";
  std::string directory = host::kVolumeDirectory;

  /// The shared settings. Their backup's URL is the parent of all volumes' backups, and they have no paths.
  Result<Config> shared_config() const;
  /// The text of sluice.yml for the node that serves `generation` of the volume `name`.
  Result<std::string> node_config_text(const std::string& name, unsigned generation,
                                       Settings more = {}) const;
  /// That text as the node reads it.
  Result<Config> node_config(const std::string& name, unsigned generation, Settings more = {}) const;

  std::string directory_of(const std::string& name) const { return directory + "/" + name; }
  std::string data_dir_of(const std::string& name) const { return directory_of(name) + "/data"; }
  std::string mountpoint_of(const std::string& name) const { return directory_of(name) + "/mount"; }
  /// A symbolic link to the volume's directory. It exists only while the mount is fit for containers.
  std::string ready_link_of(const std::string& name) const { return directory_of(name) + "/ready"; }
  /// The mount point for an engine. Podman keeps the path for later starts, which must never find the empty
  /// directory below the mount.
  std::string engine_path_of(const std::string& name) const { return ready_link_of(name) + "/mount"; }
  /// A symbolic link to the service's socket, for commands.
  std::string service_link() const { return directory + host::kVolumeServiceLink; }
  /// The node's API. The path omits the name, which may be too long for a socket.
  std::string socket_of(const std::string& name) const;
};

}  // namespace sluice::volumes
