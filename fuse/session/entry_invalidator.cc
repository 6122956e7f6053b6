#include "fuse/session/entry_invalidator.h"

namespace sluice::fuse {

EntryInvalidator::Deferral::Deferral(EntryInvalidator& owner) : owner_(owner) {
  MutexLock lock(owner_.mutex_);
  ++owner_.deferrals_;
  owner_.changed_.notify_all();
}

EntryInvalidator::Deferral::~Deferral() {
  MutexLock lock(owner_.mutex_);
  --owner_.deferrals_;
}

void EntryInvalidator::invalidate(InodeId parent, std::string name) {
  MutexLock lock(mutex_);
  const std::uint64_t number = ++posted_;
  thread_.post([this, parent, entry = std::move(name)] {
    hold_point("entry-invalidation");
    invalidator_.entry(parent, entry);
    MutexLock finishing(mutex_);
    ++finished_;
    changed_.notify_all();
  });
  while (finished_ < number && deferrals_ == 0) changed_.wait(mutex_);
}

void EntryInvalidator::await_earlier() {
  MutexLock lock(mutex_);
  // Ends, because every request that holds a directory's lock has a deadline.
  for (const std::uint64_t last = posted_; finished_ < last;) changed_.wait(mutex_);
}

}  // namespace sluice::fuse
