#include "storage/delta_cache.h"

#include "storage/ltx/delta.h"

namespace sluice::storage {
namespace {

constexpr std::size_t kDeltaCacheBytes = 16u << 20;
constexpr std::size_t kDeltaEntryBytes = 400;  ///< of the containers and two copies of a name
/// 32 MB of pages a second, which takes about a tenth of a core on the primary and on each replica.
constexpr std::chrono::nanoseconds kTimePerPageByte{32};

}  // namespace

// A token bucket that holds the largest delta.
bool DeltaCache::admit(std::uint64_t page_bytes, MonotonicTime now) {
  if (!is_enabled_ || page_bytes > ltx::kMaxDeltaPageBytes) return false;
  MutexLock lock(mutex_);
  const MonotonicTime paid_until =
      std::max(paid_until_, now) + kTimePerPageByte * static_cast<std::int64_t>(page_bytes);
  if (paid_until - now > kTimePerPageByte * static_cast<std::int64_t>(ltx::kMaxDeltaPageBytes)) return false;
  paid_until_ = paid_until;
  return true;
}

void DeltaCache::add(const std::string& database, const ChangeSetHeader& head, Bytes delta) {
  if (!is_enabled_ || delta.size() > kMaxDeltaBytes) return;
  delta.shrink_to_fit();
  const std::size_t size = delta.size();
  MutexLock lock(mutex_);
  if (!deltas_.try_emplace(key_of(database, head), std::make_shared<const Bytes>(std::move(delta))).second)
    return;
  order_.push_back(key_of(database, head));
  for (bytes_ += size + kDeltaEntryBytes; bytes_ > kDeltaCacheBytes; order_.pop_front())
    bytes_ -= deltas_.extract(order_.front()).mapped()->size() + kDeltaEntryBytes;
}

std::shared_ptr<const Bytes> DeltaCache::find(const std::string& database,
                                              const ChangeSetHeader& head) const {
  MutexLock lock(mutex_);
  const auto found = deltas_.find(key_of(database, head));
  return found != deltas_.end() ? found->second : nullptr;
}

}  // namespace sluice::storage
