#include "backup/store/listed_store.h"

#include <algorithm>

namespace sluice::backup {

Result<std::unique_ptr<ListedStore>> ListedStore::of(ObjectStore& store) {
  TRY_ASSIGN(std::vector<ObjectInfo> objects, empty_if_missing(store.list("", "")));
  std::ranges::sort(objects, {}, &ObjectInfo::key);
  return std::unique_ptr<ListedStore>(new ListedStore(store, std::move(objects)));
}

Result<std::vector<ObjectInfo>> ListedStore::list(const std::string& directory, const std::string& after) {
  std::vector<ObjectInfo> found;
  for (auto it = std::ranges::lower_bound(objects_, directory, {}, &ObjectInfo::key);
       it != objects_.end() && it->key.starts_with(directory); ++it)
    if (it->key > after) found.push_back(*it);
  return found;
}

Result<std::vector<std::string>> ListedStore::list_directories(const std::string& directory) {
  std::vector<std::string> names;
  for (auto it = std::ranges::lower_bound(objects_, directory, {}, &ObjectInfo::key);
       it != objects_.end() && it->key.starts_with(directory); ++it) {
    const std::string_view below = std::string_view(it->key).substr(directory.size());
    const std::string_view name = below.substr(0, below.find('/'));
    if (name != below && !name.empty() && (names.empty() || names.back() != name)) names.emplace_back(name);
  }
  return names;
}

}  // namespace sluice::backup
