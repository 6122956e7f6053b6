#include "server/backup/backup_member.h"

namespace sluice::server {

void BackupMember::uploaded(const std::string& database, Txid txid) {
  MutexLock lock(mutex_);
  uploaded_[database] = txid;
  quorum_->record(id_, database, txid);
  acknowledge_manifest();
}

void BackupMember::uploaded_manifest(storage::Manifest::Cursor end) {
  MutexLock lock(mutex_);
  unacknowledged_end_ = std::max(unacknowledged_end_, end);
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
