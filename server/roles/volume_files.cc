#include "server/roles/volume_files.h"

#include "base/log.h"
#include "cluster/election/cluster_record.h"
#include "cluster/lease/lease_document.h"
#include "server/backup/node_backup.h"

namespace sluice::server {

Result<cluster::VolumeHold> VolumeFiles::note_start(const std::string& holder_url) {
  if (read(kHolder) != holder_url)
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

Result<void> VolumeFiles::note_finished(const std::string& record_version) {
  return write_file_atomically(store_.fs(), store_.data_dir() + kRecord, as_bytes(record_version));
}

std::string VolumeFiles::read(const char* name) const {
  return std::string(as_text(value_or(read_file(store_.fs(), store_.data_dir() + name, 4096), {},
                                      "the node then holds an election")));
}

/// True if `self` has the lease, and the record is as this disk has left it.
Result<bool> VolumeFiles::is_current(cluster::Leaser& leaser, const cluster::PrimaryInfo& self) const {
  TRY_ASSIGN(const auto holder, leaser.primary(deadline_in(kPatienceAtStart)));
  if (holder != self) return false;
  TRY_ASSIGN(const cluster::ClusterRecord stored, leaser.read_record(deadline_in(kPatienceAtStart)));
  TRY_ASSIGN(const cluster::Record record, cluster::parse_record(stored.text));
  if (record.primary == NodeId(0)) return stored.version == read(kRecord);
  return file_exists(store_.fs(), store_.data_dir() + kActive);
}

Result<std::optional<SharedLeaseState::HeldLease>> VolumeFiles::find_lease_to_resume(
    const Config& config, const SecretStore& secrets, bool is_copy) {
  const std::string identity = read(kLease);
  const cluster::LeaseDocument saved =
      value_or(cluster::parse_lease_document(identity), {}, "the node then holds an election");
  const storage::EpochNumbers epochs = store_.epochs().numbers();
  if (config.keeps_lease() && !is_copy && saved.is_permanent && saved.epoch == epochs.adopted &&
      saved.epoch == epochs.promised) {
    TRY_ASSIGN(const auto leaser, make_leaser(config, [&secrets] { return secrets.current(); }));
    const MonotonicTime confirmed_until = deadline_in(config.lease.ttl() / 2);
    const Result<bool> may_resume = is_current(*leaser, {saved.hostname, saved.url, saved.epoch});
    if (may_resume.has_error()) {
      LOG_WARN("starting without the bucket, because this machine had the volume last: {}",
               may_resume.error().message);
      return SharedLeaseState::HeldLease{identity, saved.epoch, MonotonicTime::max()};
    }
    if (*may_resume) return SharedLeaseState::HeldLease{identity, saved.epoch, confirmed_until};
  }
  TRY(forget_lease());
  return std::nullopt;
}

Result<void> VolumeFiles::remove(const char* name) {
  TRY(unlink_if_exists(store_.fs(), store_.data_dir() + name));
  return store_.fs().sync_directory(store_.data_dir());
}

}  // namespace sluice::server
