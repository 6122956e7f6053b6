#include "server/backup/backup_member.h"

namespace sluice::server {

void BackupMember::uploaded(const std::string& database, Txid txid) {
  MutexLock lock(mutex_);
  unconfirmed_.databases[database] = txid;
  acknowledge_soon();
}

void BackupMember::uploaded_manifest(storage::Manifest::Cursor end) {
  MutexLock lock(mutex_);
  unconfirmed_.manifest_end = std::max(unconfirmed_.manifest_end, end);
  acknowledge_soon();
}

void BackupMember::acknowledge_soon() {
  if (confirm_lease_) return confirmer_.schedule("", monotonic_now());
  acknowledge(std::exchange(unconfirmed_, {}));
}

// I21. A successor reads the backup after it has acquired the lease, so it finds every upload that came
// before a successful confirmation:
//
//   this node                 successor
//   uploads a commit
//   finds its own lease
//                             acquires the lease
//                             reads the backup
//   acknowledges the commit
void BackupMember::confirm() {
  constexpr auto kRetry = std::chrono::milliseconds(200);
  Uploads uploads;
  {
    MutexLock lock(mutex_);
    uploads = std::exchange(unconfirmed_, {});
  }
  has_lease_ = confirm_lease_();
  MutexLock lock(mutex_);
  if (has_lease_) return acknowledge(uploads);
  unconfirmed_.databases.merge(uploads.databases);  // keeps the later TXIDs
  unconfirmed_.manifest_end = std::max(unconfirmed_.manifest_end, uploads.manifest_end);
  confirmer_.schedule("", deadline_in(kRetry));
}

void BackupMember::acknowledge(const Uploads& uploads) {
  for (const auto& [database, txid] : uploads.databases) {
    uploaded_[database] = txid;
    quorum_->record(id_, database, txid);
  }
  unacknowledged_end_ = std::max(unacknowledged_end_, uploads.manifest_end);
  acknowledge_manifest();
}

// The quorum expects a member to write 20 MB a second, and a store gets one second for each megabyte.
void BackupMember::uploading(const std::string& database, std::uint64_t bytes) {
  constexpr std::uint64_t kSlowerThanMember = 20;
  constexpr std::uint64_t kSmallBytes = 1'000'000;
  if (bytes < kSmallBytes) return;
  const std::uint64_t weight = bytes * kSlowerThanMember;
  quorum_->note_file_progress(id_, weight);  // the manifest also waits for renames, owners and modes
  if (database.empty()) return;
  quorum_->note_progress(id_, database, weight);
  const auto renames = store_.manifest().renames();
  for (const storage::Rename& rename : *renames)
    if (rename.to == database) quorum_->note_progress(id_, rename.from, weight);
}

bool BackupMember::has(const std::string& database, Txid txid) const {
  const auto found = uploaded_.find(database);
  return found != uploaded_.end() && found->second >= txid;
}

// A rename counts as done once the manifest is acknowledged, but a restore needs the objects of both names.
void BackupMember::acknowledge_manifest() {
  if (unacknowledged_end_ == 0) return;
  const auto renames = store_.manifest().renames();
  for (const storage::Rename& rename : *renames)
    if (rename.sequence > renamed_sequence_ &&
        !(has(rename.from, rename.last.next()) && has(rename.to, rename.first.pos.txid)))
      return;
  if (!renames->empty()) renamed_sequence_ = std::max(renamed_sequence_, renames->back().sequence);
  quorum_->record_manifest(id_, std::exchange(unacknowledged_end_, 0));
}

}  // namespace sluice::server
