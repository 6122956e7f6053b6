#include "storage/capture/durability_tracker.h"

#include <algorithm>

namespace sluice::storage {

void DurabilityTracker::file_synced(std::uint64_t covered) {
  synced_.file = std::max(synced_.file, covered);
}

void DurabilityTracker::reset_wal() {
  wal_synced_ = {};
  set_client_synced({});
}

sqlite::WalPosition DurabilityTracker::client_synced() const {
  MutexLock lock(mutex_);
  return client_synced_;
}

void DurabilityTracker::set_client_synced(const sqlite::WalPosition& end) {
  MutexLock lock(mutex_);
  client_synced_ = end;
}

DurabilityTracker::Plan DurabilityTracker::plan(const std::optional<sqlite::WalPosition>& logged) const {
  return {.wal = logged && *logged != wal_synced_ && *logged != client_synced() ? logged : std::nullopt,
          .file = depends_on_file_ && synced_.file < changes_.file,
          .names = synced_.names != changes_.names,
          .ancestors = synced_.ancestors != changes_.ancestors,
          .journal = synced_.journal != changes_.journal,
          .covers = changes_};
}

bool DurabilityTracker::is_durable(const std::optional<sqlite::WalPosition>& logged) const {
  const Plan due = plan(logged);
  return !due.wal && !depends_on_file_ && !due.names && !due.ancestors && !due.journal;
}

void DurabilityTracker::complete(const Plan& done, bool captured_since) {
  if (done.wal) wal_synced_ = *done.wal;
  if (done.file) file_synced(done.covers.file);
  synced_.names = std::max(synced_.names, done.covers.names);
  synced_.ancestors = std::max(synced_.ancestors, done.covers.ancestors);
  synced_.journal = std::max(synced_.journal, done.covers.journal);
  if (!captured_since) depends_on_file_ = false;
}

void DurabilityTracker::complete_all(const sqlite::WalPosition& logged) {
  wal_synced_ = logged;
  synced_ = changes_;
  depends_on_file_ = false;
}

}  // namespace sluice::storage
