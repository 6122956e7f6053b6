#include "storage/suspected_databases.h"

#include <sys/stat.h>

#include <array>

#include "base/confined.h"
#include "storage/sqlite/database_format.h"
#include "storage/store.h"

namespace sluice::storage {

bool SuspectedDatabases::is_suspect(const std::string& name) const {
  const std::string path = store_.backing_path(name);
  struct stat st {};
  if (confined::stat_regular(store_.fs().locate(path), st) != 0) return false;
  if (st.st_size == 0 || static_cast<std::uint64_t>(st.st_size) % sqlite::kHeadSize != 0) return false;
  const auto database = store_.find(name);
  if ((database != nullptr && !database->deleted()) || !store_.unreplicated().reason(name).empty())
    return false;
  const auto file = store_.fs().open(path, {});
  std::array<std::byte, sqlite::kHeadSize> head{};
  return file.has_value() && (*file)->read_at(0, head).has_value() && sqlite::looks_encrypted(head);
}

// Drops the name if the set is full. Regular pruning ensures that a full set still has enough files for
// list().
void SuspectedDatabases::examine(const std::string& name) {
  constexpr std::size_t kMaxSuspects = 1024;
  constexpr std::size_t kAdditionsPerPruning = 256;
  if (!is_suspect(name)) return;
  MutexLock lock(mutex_);
  if (++additions_ % kAdditionsPerPruning == 0)
    std::erase_if(names_, [this](const std::string& one) { return !is_suspect(one); });
  if (names_.size() < kMaxSuspects) names_.insert(name);
}

void SuspectedDatabases::directory_renamed(const std::string& from, const std::string& to) {
  const std::string prefix = from + '/';
  MutexLock lock(mutex_);
  std::set<std::string> moved;
  for (auto it = names_.lower_bound(prefix); it != names_.end() && it->starts_with(prefix);
       it = names_.erase(it))
    moved.insert(to + it->substr(from.size()));
  names_.merge(moved);
}

std::vector<std::string> SuspectedDatabases::list() const {
  MutexLock lock(mutex_);
  std::vector<std::string> found;
  for (const std::string& name : names_)
    if (found.size() < kMaxListed && is_suspect(name)) found.push_back(name);
  return found;
}

}  // namespace sluice::storage
