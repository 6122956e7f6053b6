// The files by which a volume's node tells its next process what it holds (decision 0052):
//
//   DATA/volume-active   exists from each start until a stop that has left nothing to upload or release
//   DATA/volume-holder   the URL that the node writes into the lease; host names need not be unique
//   DATA/volume-lease    the permanent lease of the node's last epoch, which the next start continues
//   DATA/volume-record   the version of the record with which the node last told the bucket that it had
//   finished
#pragma once

#include "api/missing_changes.h"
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
  static constexpr const char* kActive = kActiveVolumeFile;
  static constexpr const char* kHolder = "/volume-holder";
  static constexpr const char* kLease = "/volume-lease";
  static constexpr const char* kRecord = "/volume-record";

  /// `store` must outlive the object.
  explicit VolumeFiles(storage::Store& store) : store_(store) {}

  /// Returns what the previous process has left undone. Call it before the first election.
  Result<cluster::VolumeHold> note_start(const std::string& holder_url);
  Result<void> note_finished(const std::string& record_version);
  Result<void> note_clean_stop() { return remove(kActive); }

  /// Keeps `lease` in memory for save_lease().
  void remember(const cluster::Lease& lease) EXCLUDES(mutex_);
  Result<void> save_lease() EXCLUDES(mutex_);
  Result<void> forget_lease() { return remove(kLease); }
  /// Returns the saved lease, unless the bucket shows that it has ended, or that this disk is an older
  /// snapshot. It waits for a slow bucket, and goes on without an unreachable one. The node uploads nothing
  /// until the bucket has confirmed the lease (I21). `is_copy`: the data directory was copied or restored,
  /// and needs an election.
  Result<std::optional<SharedLeaseState::HeldLease>> find_lease_to_resume(const Config& config,
                                                                          const SecretStore& secrets,
                                                                          bool is_copy);

 private:
  Result<void> remove(const char* name);
  std::string read(const char* name) const;
  Result<bool> is_current(cluster::Leaser& leaser, const cluster::PrimaryInfo& self) const;

  storage::Store& store_;
  Mutex mutex_{"VolumeFiles"};
  std::string identity_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
