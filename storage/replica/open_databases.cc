#include "storage/replica/open_databases.h"

#include <utility>
#include <vector>

namespace sluice::storage {

void OpenDatabases::add(Key key, std::weak_ptr<Evictable> database) {
  MutexLock lock(mutex_);
  entries_.emplace(key, Entry{std::move(database), open_.end()});
}

void OpenDatabases::remove(Key key) {
  MutexLock lock(mutex_);
  const auto entry = entries_.extract(key);
  if (entry && entry.mapped().place != open_.end()) open_.erase(entry.mapped().place);
}

void OpenDatabases::used(Key key) {
  MutexLock lock(mutex_);
  const auto it = entries_.find(key);
  if (it == entries_.end()) return;
  if (it->second.place == open_.end()) it->second.place = open_.insert(open_.end(), key);
  open_.splice(open_.begin(), open_, it->second.place);
}

void OpenDatabases::closed(Key key) {
  MutexLock lock(mutex_);
  const auto it = entries_.find(key);
  if (it != entries_.end() && it->second.place != open_.end())
    open_.erase(std::exchange(it->second.place, open_.end()));
}

void OpenDatabases::evict_one(Key except) {
  constexpr std::size_t kMaxCandidates = 8;  // more than one, because clients may be connected to the oldest
  std::vector<std::pair<Key, std::shared_ptr<Evictable>>> candidates;
  {
    MutexLock lock(mutex_);
    if (open_.size() <= limit_) return;
    for (auto it = open_.rbegin(); it != open_.rend() && candidates.size() < kMaxCandidates; ++it)
      if (auto database = entries_.at(*it).database.lock()) candidates.emplace_back(*it, std::move(database));
  }
  for (const auto& [key, database] : candidates) {
    if (key == except) continue;
    if (database->try_become_idle()) return;
    used(key);  // try the others first next time
  }
}

}  // namespace sluice::storage
