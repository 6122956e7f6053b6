#include "backup/upload/rename_index.h"

#include <algorithm>

#include "storage/tree/manifest/manifest.h"

namespace sluice::backup {

storage::Renames RenameIndex::of(const std::string& name) const {
  storage::Renames found;
  {
    MutexLock lock(mutex_);
    if (auto current = local_.manifest().renames(); current != indexed_) {
      indexed_ = std::move(current);
      by_name_.clear();
      for (const storage::Rename& rename : *indexed_)
        for (const std::string& one : {rename.from, rename.to}) by_name_[one].push_back(&rename);
    }
    if (const auto listed = by_name_.find(name); listed != by_name_.end())
      for (const storage::Rename* rename : listed->second) found.push_back(*rename);
  }
  std::erase_if(found, [this](const storage::Rename& rename) {
    const auto target = local_.find(rename.to);
    return target == nullptr || !rename.is_included_in(target->state());
  });
  return found;
}

RenameIndex::Trace RenameIndex::trace(const storage::Rename& rename) const {
  for (storage::Rename last = rename;;) {
    const storage::Renames renames = of(last.to);
    const auto next = std::ranges::upper_bound(renames, last.sequence, {}, &storage::Rename::sequence);
    if (next == renames.end()) return {last, std::nullopt};
    if (next->to == last.to) return {last, next->first.timestamp_ms};
    last = *next;
  }
}

// The manifest has a rename before the logs do.
std::optional<storage::ManifestEntry> RenameIndex::find_entry(const std::string& name,
                                                              DatabaseId identity) const {
  const storage::Rename* last = nullptr;
  const auto renames = local_.manifest().renames();
  for (const storage::Rename& rename : *renames)
    if (rename.first.identity == identity) last = &rename;
  const std::string& present = last != nullptr ? last->to : name;
  const storage::ManifestEntry entry = local_.manifest().find(present);
  const auto database = local_.find(present);
  if (entry.type != storage::EntryType::database || database == nullptr) return std::nullopt;
  const DatabaseState state = database->state();
  const bool is_arriving = last != nullptr && !last->is_included_in(state);
  return state.identity == identity || is_arriving ? std::optional(entry) : std::nullopt;
}

}  // namespace sluice::backup
