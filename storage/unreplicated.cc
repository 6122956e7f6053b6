#include "storage/unreplicated.h"

#include <utility>

#include "base/log.h"

namespace sluice::storage {

void Unreplicated::report(std::string_view name, Cause cause, std::string reason) {
  MutexLock lock(mutex_);
  std::string& current = reports_[std::string(name)][cause];
  if (current == reason) return;
  current = std::move(reason);
  LOG_WARN("{}: not replicated: {}", name, current);
}

void Unreplicated::clear(std::string_view name, Cause cause) {
  MutexLock lock(mutex_);
  const auto it = reports_.find(name);
  if (it == reports_.end()) return;
  it->second.erase(cause);
  if (!it->second.empty()) return;
  reports_.erase(it);
  LOG_INFO("{}: replication has resumed", name);
}

void Unreplicated::forget(std::string_view name) {
  MutexLock lock(mutex_);
  if (const auto it = reports_.find(name); it != reports_.end()) reports_.erase(it);
}

void Unreplicated::forget_all() {
  MutexLock lock(mutex_);
  reports_.clear();
}

bool Unreplicated::has(std::string_view name, Cause cause) const {
  MutexLock lock(mutex_);
  const auto it = reports_.find(name);
  return it != reports_.end() && it->second.contains(cause);
}

bool Unreplicated::differs_from_log(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = reports_.find(name);
  return it != reports_.end() && it->second.size() > it->second.count(Cause::truncated);
}

std::string Unreplicated::reason(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = reports_.find(name);
  return it == reports_.end() ? std::string() : it->second.begin()->second;
}

std::map<std::string, std::string> Unreplicated::list() const {
  MutexLock lock(mutex_);
  std::map<std::string, std::string> reasons;
  for (const auto& [name, causes] : reports_) reasons.emplace(name, causes.begin()->second);
  return reasons;
}

}  // namespace sluice::storage
