#include "server/forwarding/file_locks.h"

#include <cerrno>

namespace sluice::server {
namespace {

using storage::FileLock;
using storage::LockPurpose;

constexpr std::size_t kMaxLockedFiles = 100'000;
constexpr std::size_t kMaxHoldersOfFile = 4096;
/// The first waiter keeps its place for this long after each of its requests.
constexpr auto kWaiterLifetime = std::chrono::milliseconds(200);

}  // namespace

replication::NameRequest lock_request(FileLock lock, LockPurpose purpose, NodeId node) {
  lock.node = node;
  return {.operation = replication::NameRequest::Operation::lock,
          .path = "any",
          .lock = std::move(lock),
          .purpose = purpose};
}

void FileLocks::begin_grace_period(std::function<bool(std::uint64_t)> is_new) {
  MutexLock guard(mutex_);
  is_new_ = std::move(is_new);
  grace_ends_ = clock_.now() + kGracePeriod;
}

int FileLocks::set(Peer peer, const FileLock& lock, LockPurpose purpose) {
  MutexLock guard(mutex_);
  File& file = files_[lock.file];
  const int err = lock.ranges.empty() ? 0 : decide(file, lock, purpose);
  if (err == 0 && purpose != LockPurpose::test) {
    // Only expired locks can conflict by now.
    std::erase_if(file.holders, [&lock](const Holder& other) {
      return other.lock.has_same_owner(lock) || other.lock.conflicts_with(lock);
    });
    if (!lock.ranges.empty()) file.holders.push_back({lock, peer});
    if (file.first_waiter && file.first_waiter->lock.has_same_owner(lock)) file.first_waiter.reset();
    if (purpose != LockPurpose::confirm) granted_.insert(lock.file);
  }
  if (granted_.size() > kMaxLockedFiles) {
    granted_.clear();
    has_forgotten_grants_ = true;
  }
  if (file.first_waiter && file.first_waiter->expires <= clock_.now()) file.first_waiter.reset();
  if (file.holders.empty() && !file.first_waiter) files_.erase(lock.file);
  return err;
}

int FileLocks::decide(File& file, const FileLock& lock, LockPurpose purpose) {
  const MonotonicTime now = clock_.now();
  const auto obstacle_to = [&](const FileLock& wanted) {
    return std::ranges::find_if(file.holders, [&](const Holder& other) {
      return other.expires > now && other.lock.conflicts_with(wanted);
    });
  };
  const auto obstacle = obstacle_to(lock);
  const bool is_holder = std::ranges::any_of(
      file.holders, [&lock](const Holder& other) { return other.lock.has_same_owner(lock); });
  if (purpose == LockPurpose::confirm) {
    const bool may_have_had_other_holder =
        !is_holder && (has_forgotten_grants_ || granted_.contains(lock.file));
    if (may_have_had_other_holder || obstacle != file.holders.end()) return ENOLCK;
  } else if (now < grace_ends_ && !is_new_(lock.file)) {
    return EBUSY;
  }
  if (!is_holder && (files_.size() > kMaxLockedFiles || file.holders.size() >= kMaxHoldersOfFile))
    return ENOLCK;

  const bool has_waiter =
      file.first_waiter && file.first_waiter->expires > now && !file.first_waiter->lock.has_same_owner(lock);
  if (obstacle != file.holders.end()) {
    if (purpose == LockPurpose::wait && !has_waiter)
      file.first_waiter = {lock, nullptr, now + kWaiterLifetime};
    return obstacle->is_connected() ? EAGAIN : EBUSY;
  }
  // Waiters poll, so a client that locks in a loop would otherwise always be first.
  const bool gives_way = purpose == LockPurpose::wait && !is_holder && has_waiter &&
                         file.first_waiter->lock.conflicts_with(lock) &&
                         obstacle_to(file.first_waiter->lock) == file.holders.end();
  return gives_way ? EAGAIN : 0;
}

void FileLocks::disconnected(Peer peer) {
  MutexLock guard(mutex_);
  for (auto& [id, file] : files_)
    for (Holder& holder : file.holders)
      if (holder.peer == peer) holder.expires = std::min(holder.expires, clock_.now() + kGracePeriod);
}

}  // namespace sluice::server
