#include "storage/tree/manifest/manifest.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace sluice::storage {
namespace {

constexpr std::size_t kMinRecentChanges = 1024;
constexpr std::size_t kMaxFormerEntries = 4096;

ManifestEntry entry_or_absent(const ManifestEntries& entries, const std::string& path) {
  const auto it = entries.find(path);
  return it == entries.end() ? ManifestEntry{} : it->second;
}

}  // namespace

ManifestVersion Manifest::version() const {
  MutexLock lock(mutex_);
  return version_;
}

ManifestEntry Manifest::find(const std::string& path) const {
  MutexLock lock(mutex_);
  return entry_or_absent(entries_, path);
}

ManifestEntries Manifest::subtree(const std::string& path) const {
  MutexLock lock(mutex_);
  if (path.empty()) return entries_;
  ManifestEntries found(entries_.lower_bound(path + '/'), entries_.lower_bound(path + '0'));  // '/' + 1
  if (const auto it = entries_.find(path); it != entries_.end()) found.insert(*it);
  return found;
}

void Manifest::for_each(FunctionRef<void(const std::string&, const ManifestEntry&)> visit) const {
  MutexLock lock(mutex_);
  for (const auto& [path, entry] : entries_) visit(path, entry);
}

void Manifest::set_content(const std::string& path, std::shared_ptr<Content> content) {
  MutexLock lock(mutex_);
  if (const auto it = entries_.find(path); it != entries_.end() && it->second.is_file())
    it->second.content = std::move(content);
}

std::shared_ptr<const Renames> Manifest::renames() const {
  MutexLock lock(mutex_);
  return renames_;
}

ManifestEntries Manifest::former() const {
  MutexLock lock(mutex_);
  return former_since(0);
}

ManifestEntries Manifest::former_since(Cursor cursor) const {
  ManifestEntries newest;
  for (auto it = former_.rbegin(); it != former_.rend() && it->added_at >= cursor; ++it)
    newest.emplace(it->path, it->entry);
  return newest;
}

ManifestEntries Manifest::difference(const ManifestUpdate& update) const {
  MutexLock lock(mutex_);
  ManifestEntries changes;
  for (const auto& [path, entry] : update.entries)
    if (entry_or_absent(entries_, path) != entry) changes.emplace(path, entry);
  if (!update.complete) return changes;
  for (const auto& [path, entry] : entries_)
    if (!update.entries.contains(path)) changes.emplace(path, ManifestEntry{});
  return changes;
}

std::optional<ManifestUpdate> Manifest::read(Cursor& cursor) const {
  if (cursor == end_.load()) return std::nullopt;
  MutexLock lock(mutex_);
  return read_locked(cursor);
}

std::optional<ManifestUpdate> Manifest::read_outside_batch(Cursor& cursor) const {
  if (cursor == end_.load()) return std::nullopt;
  MutexLock lock(mutex_);
  return in_batch_ ? std::nullopt : std::optional(read_locked(cursor));
}

void Manifest::begin_batch() {
  MutexLock lock(mutex_);
  CHECK(!in_batch_);
  in_batch_ = true;
}

void Manifest::end_batch() {
  if (MutexLock lock(mutex_); !std::exchange(in_batch_, false)) return;
  if (listener_) listener_();
}

ManifestUpdate Manifest::read_locked(Cursor& cursor) const {
  CHECK(cursor <= end_.load());
  const std::uint64_t behind = end_.load() - cursor;
  ManifestUpdate update{version_, cursor < complete_below_ || behind > recent_.size(), {}};
  if (update.complete) {
    update.entries = entries_;
  } else {
    for (std::size_t i = recent_.size() - behind; i < recent_.size(); ++i)
      update.entries.emplace(recent_[i], entry_or_absent(entries_, recent_[i]));
  }
  const auto known =
      update.complete ? 0 : std::ranges::lower_bound(renamed_at_, cursor) - renamed_at_.begin();
  update.renames.assign(renames_->begin() + known, renames_->end());
  update.former = former_since(update.complete ? 0 : cursor);
  cursor = end_.load();
  return update;
}

void Manifest::apply(const ManifestUpdate& update) {
  ManifestEntries changes = difference(update);
  const bool has_other_renames = update.complete ? update.renames != *renames() : !update.renames.empty();
  ManifestEntries new_former = update.former;
  if (update.complete)
    std::erase_if(new_former, [known = former()](const auto& one) {
      return entry_or_absent(known, one.first) == one.second;
    });
  if (changes.empty()) {
    if (update.version == version() && !has_other_renames && new_former.empty()) return;
    changes.emplace("", find(""));  // readers need a change to learn the new version
  }
  {
    MutexLock lock(mutex_);
    version_ = update.version;
    if (has_other_renames) {
      auto all = std::make_shared<Renames>(update.complete ? Renames() : *renames_);
      all->insert(all->end(), update.renames.begin(), update.renames.end());
      renames_ = std::move(all);
      if (update.complete) renamed_at_.clear();
      if (update.complete) complete_below_ = end_.load() + 1;  // only a complete update can remove a rename
      renamed_at_.resize(renames_->size(), end_.load());
    }
    for (const auto& [path, entry] : new_former) former_.push_back({end_.load(), path, entry});
    while (former_.size() > kMaxFormerEntries) former_.pop_front();
    for (auto& [path, entry] : changes) {
      std::uint64_t old_sequence = 0;
      if (const auto old = entries_.find(path); old != entries_.end()) {
        size_bytes_ -= encoded_entry_bytes(path, old->second);
        file_count_ -= old->second.is_file() ? 1 : 0;
        old_sequence = old->second.file.sequence;
      }
      file_count_ += entry.is_file() ? 1 : 0;
      if (entry.is_file() && entry.file.sequence != old_sequence) files_end_ = end_.load() + changes.size();
      if (entry.type == EntryType::absent) {
        entries_.erase(path);
      } else {
        size_bytes_ += encoded_entry_bytes(path, entry);
        entries_.insert_or_assign(path, std::move(entry));
      }
      recent_.push_back(path);
    }
    while (recent_.size() > entries_.size() + kMinRecentChanges) recent_.pop_front();
    end_ += changes.size();
    CHECK(file_count_ <= entries_.size() && files_end_ <= end_ && renamed_at_.size() == renames_->size());
  }
  if (listener_) listener_();
}

}  // namespace sluice::storage
