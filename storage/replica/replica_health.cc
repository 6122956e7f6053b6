#include "storage/replica/replica_health.h"

#include "base/check.h"
#include "base/log.h"

namespace sluice::storage {

bool ReplicaHealth::failed() const {
  MutexLock lock(mutex_);
  return failures_ != cleared_;
}

void ReplicaHealth::fail(const std::string& why) {
  LOG_ERROR("{}: {}; needs a snapshot from the primary", name_, why);
  MutexLock lock(mutex_);
  ++failures_;
}

Result<void> ReplicaHealth::fail_on_error(Result<void> result) {
  if (result.has_error()) fail(result.error().message);
  return result;
}

void ReplicaHealth::fail_sync(const Error& error) {
  const auto noted = markers_.create_unsynced(Marker::sync_failed, name_);
  if (noted.has_error()) LOG_ERROR("{}: {}", name_, noted.error().to_string());
  fail(error.message);
}

std::uint64_t ReplicaHealth::failures() const {
  MutexLock lock(mutex_);
  return failures_;
}

void ReplicaHealth::clear_failure(std::uint64_t failures_before) {
  MutexLock lock(mutex_);
  CHECK(cleared_ <= failures_ && failures_before <= failures_);
  if (failures_ != failures_before || failures_ == cleared_) return;
  const Result<void> forgotten = markers_.remove_unsynced(Marker::sync_failed, name_);
  if (forgotten.has_error())
    LOG_WARN("{}: {}", name_, forgotten.error().to_string());  // costs the next process a snapshot
  cleared_ = failures_;
}

Pos ReplicaHealth::applied() const {
  MutexLock lock(mutex_);
  return applied_;
}

void ReplicaHealth::set_applied(const Pos& pos) {
  {
    MutexLock lock(mutex_);
    if (applied_ == pos) return;
    applied_ = pos;
    is_behind_snapshot_ = false;
  }
  listener_.on_applied(name_);
}

void ReplicaHealth::await_snapshot(const Pos& pos) {
  MutexLock lock(mutex_);
  is_behind_snapshot_ = applied_ != pos;
}

bool ReplicaHealth::is_behind_snapshot() const {
  MutexLock lock(mutex_);
  return is_behind_snapshot_;
}

}  // namespace sluice::storage
