// The checks of `sluice doctor`. They block, and are safe beside a running node: they take no lease and no
// lock. They write temporary files, and prepare each backup store as a primary would.
#pragma once

#include <string>
#include <vector>

#include "config/config.h"

namespace sluice::server {

struct Finding {
  enum class Level {
    ok,
    warning,  ///< the node runs, but is slower or less safe than it could be
    error,    ///< the node cannot start or do its job
  };
  Level level = Level::ok;
  std::string subject;
  std::string message;  ///< includes the remedy
};
using Findings = std::vector<Finding>;

/// The kernel, /dev/fuse and this process's privileges.
Findings check_machine(const Config& config);
/// True if a node holds the data directory and Sluice is mounted at the mount point.
bool is_running(const Config& config);
/// The data directory, its file system and the mount point.
Findings check_directories(const Config& config);
/// The file system of `directory`, which exists.
Finding check_file_system(const std::string& directory);
/// Its programs or systemd services, as far as possible with the rights of its user.
Findings check_application(const Config& config);
/// The application, the secrets and the ports. Sets the variables of the credentials file, so no other thread
/// may run.
Findings check_node(const Config& config);
/// The primary, the lease store and the backups. Call check_node() first.
Findings check_services(const Config& config);

/// `success` as an ok finding, or the error.
template <class T>
Finding finding_of(std::string subject, const Result<T>& result, std::string success) {
  if (result.has_error()) return {Finding::Level::error, std::move(subject), result.error().message};
  return {Finding::Level::ok, std::move(subject), std::move(success)};
}

}  // namespace sluice::server
