#include "storage/capture/external_writers.h"

#include <algorithm>

namespace sluice::storage {

void ExternalWriters::add(std::uint64_t handle, std::string_view path) {
  MutexLock lock(mutex_);
  paths_[handle] = path;
}

bool ExternalWriters::remove(std::uint64_t handle) {
  MutexLock lock(mutex_);
  return paths_.erase(handle) != 0;
}

void ExternalWriters::unlinked(std::string_view path) {
  MutexLock lock(mutex_);
  std::erase_if(paths_, [path](const auto& entry) { return entry.second == path; });
}

void ExternalWriters::renamed(std::string_view from, std::string_view to) {
  unlinked(to);
  MutexLock lock(mutex_);
  for (auto& entry : paths_) {
    std::string& path = entry.second;
    if (path == from || (path.starts_with(from) && path[from.size()] == '/'))
      path.replace(0, from.size(), to);
  }
}

std::vector<std::string> ExternalWriters::paths() const {
  MutexLock lock(mutex_);
  std::vector<std::string> all;
  all.reserve(paths_.size());
  for (const auto& [handle, path] : paths_) all.push_back(path);
  return all;
}

bool ExternalWriters::has_file(std::string_view path) const {
  MutexLock lock(mutex_);
  return std::any_of(paths_.begin(), paths_.end(),
                     [path](const auto& entry) { return entry.second == path; });
}

}  // namespace sluice::storage
