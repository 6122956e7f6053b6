#pragma once

#include "api/cluster_status.h"
#include "base/scheduler.h"
#include "config/config.h"
#include "process/processes.h"
#include "storage/store.h"

namespace sluice::server {

/// The identity with which a process uses files.
struct FileUser {
  std::uint32_t uid = 0;
  std::set<std::uint32_t> groups;
};
/// True if `user` can write at least one database and its directory, or if there is none, any directory.
/// Other databases may be meant only for reading, but one that only root can write counts as a mistake.
bool can_write_data(const storage::Manifest& manifest, const FileUser& user);

/// Tries the mount, the disk and the application's access, because an idle node would notice none of their
/// faults. Thread-safe.
class NodeProbe {
 public:
  /// Both outlive it.
  NodeProbe(const Config& config, storage::Store& store);

  /// Probes now. Takes at most ten seconds, because a mount or a disk can hang.
  std::vector<Problem> run() EXCLUDES(mutex_);
  /// Waits for a running probe. Call it while the mount is still served.
  void stop() { scheduler_.join(); }

 private:
  void probe() EXCLUDES(mutex_);
  std::optional<Problem> probe_mount() const;
  std::optional<Problem> probe_disk() const;
  std::optional<Problem> probe_access() const;
  std::optional<Problem> probe_links() const;
  std::optional<Problem> probe_inner_mounts() const;
  std::string canonical_mountpoint() const;

  const Config& config_;
  storage::Store& store_;
  const FileId tree_;  ///< of the backing directory at the start

  Mutex mutex_{"NodeProbe"};
  CondVar finished_;
  std::uint64_t begun_ GUARDED_BY(mutex_) = 0;
  std::uint64_t ended_ GUARDED_BY(mutex_) = 0;
  std::vector<Problem> problems_ GUARDED_BY(mutex_);  ///< of the last probe
  Scheduler scheduler_{"probe", 1, [this](const std::string&) { probe(); }};
};

}  // namespace sluice::server
