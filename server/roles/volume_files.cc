#include "server/roles/volume_files.h"

#include "backup/archive/archive.h"
#include "base/log.h"
#include "cluster/lease/lease_document.h"

namespace sluice::server {

Result<cluster::VolumeHold> VolumeFiles::note_start(const std::string& holder_url) {
  if (as_text(value_or(read_file(store_.fs(), store_.data_dir() + kHolder, 4096), {},
                       "it is then written again")) != holder_url)
    TRY(write_file_atomically(store_.fs(), store_.data_dir() + kHolder, as_bytes(holder_url)));
  TRY_ASSIGN(const bool was_active, file_exists(store_.fs(), store_.data_dir() + kActive));
  if (was_active) return cluster::VolumeHold::lease_and_changes;
  TRY(write_file_atomically(store_.fs(), store_.data_dir() + kActive, {}));
  return cluster::VolumeHold::nothing;
}

void VolumeFiles::remember(const cluster::Lease& lease) {
  MutexLock lock(mutex_);
  identity_ = lease.identity();
}

Result<void> VolumeFiles::save_lease() {
  std::string identity;
  {
    MutexLock lock(mutex_);
    identity = identity_;
  }
  return write_file_atomically(store_.fs(), store_.data_dir() + kLease, as_bytes(identity));
}

Result<std::optional<SharedLeaseState::HeldLease>> VolumeFiles::find_lease_for_outage(
    const Config& config, const SecretStore& secrets, bool is_copy) {
  const std::string identity(as_text(value_or(read_file(store_.fs(), store_.data_dir() + kLease, 4096), {},
                                              "the node then waits for the bucket")));
  const cluster::LeaseDocument saved =
      value_or(cluster::parse_lease_document(identity), {}, "the node then waits for the bucket");
  const storage::EpochNumbers epochs = store_.epochs().numbers();
  if (config.keeps_lease() && !is_copy && saved.is_permanent && saved.epoch == epochs.adopted &&
      saved.epoch == epochs.promised) {
    TRY_ASSIGN(const auto leaser, make_leaser(config, [&secrets] { return secrets.current(); }));
    const auto holder = leaser->primary(deadline_in(cluster::ElectionOptions().store_timeout));
    if (holder.has_error() && backup::is_outage(holder.error())) {
      LOG_WARN("starting without the bucket, because this machine had the volume last: {}",
               holder.error().message);
      return SharedLeaseState::HeldLease{identity, saved.epoch, MonotonicTime::max()};
    }
  }
  TRY(forget_lease());
  return std::nullopt;
}

Result<void> VolumeFiles::remove(const char* name) {
  TRY(unlink_if_exists(store_.fs(), store_.data_dir() + name));
  return store_.fs().sync_directory(store_.data_dir());
}

}  // namespace sluice::server
