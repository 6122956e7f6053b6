// The files by which a volume's node tells its next process what it holds (decision 0052):
//
//   DATA/volume-active   exists from each start until a stop that has left nothing to upload or release
//   DATA/volume-holder   the URL that the node writes into the lease; host names need not be unique
//   DATA/volume-lease    the permanent lease of the node's last epoch, for a start during an outage
#pragma once

#include "base/mutex.h"
#include "cluster/election/election.h"
#include "config/config.h"
#include "server/access/secret_store.h"
#include "server/supervisor/shared_lease_state.h"
#include "storage/store.h"

namespace sluice::server {

/// Thread-safe. All methods but remember() block on the disk.
class VolumeFiles {
 public:
  static constexpr const char* kActive = "/volume-active";
  static constexpr const char* kHolder = "/volume-holder";
  static constexpr const char* kLease = "/volume-lease";

  /// `store` must outlive the object.
  explicit VolumeFiles(storage::Store& store) : store_(store) {}

  /// Returns what the previous process has left undone. Call it before the first election.
  Result<cluster::VolumeHold> note_start(const std::string& holder_url);
  Result<void> note_clean_stop() { return remove(kActive); }

  /// Keeps `lease` in memory for save_lease().
  void remember(const cluster::Lease& lease) EXCLUDES(mutex_);
  Result<void> save_lease() EXCLUDES(mutex_);
  Result<void> forget_lease() { return remove(kLease); }
  /// Returns the saved lease if the node may continue its epoch, which is only while the bucket does not
  /// answer. Otherwise it forgets that lease, because an election also compares the disk with the backup.
  /// Blocks for a few seconds at most. `is_copy`: the data directory was copied or restored.
  Result<std::optional<SharedLeaseState::HeldLease>> find_lease_for_outage(const Config& config,
                                                                           const SecretStore& secrets,
                                                                           bool is_copy);

 private:
  Result<void> remove(const char* name);

  storage::Store& store_;
  Mutex mutex_{"VolumeFiles"};
  std::string identity_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
