#include "fuse/files/open_files.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace sluice::fuse {
namespace {

std::uint8_t flags_of(const OpenFile& file) {
  return static_cast<std::uint8_t>(
      (file.write_access ? restart::kWriteAccess : 0) | (file.write_only ? restart::kWriteOnly : 0) |
      (file.own ? restart::kOwn : 0) | (file.incomplete ? restart::kIncomplete : 0) |
      (file.last_writer ? restart::kLastWriter : 0));
}

HandleId id_of(std::uint32_t slot, std::uint32_t generation) {
  return HandleId(std::uint64_t{generation} << 32 | slot);
}

}  // namespace

OpenFiles::OpenFiles(restart::State* state) : state_(state) {
  if (state_ == nullptr) return;
  MutexLock lock(mutex_);
  slots_.resize(std::min(state_->header().open_slots, restart::kMaxOpens));
  for (std::uint32_t slot = 0; slot < slots_.size(); ++slot) {
    const restart::OpenRecord& record = state_->open(slot);
    Slot& entry = slots_[slot];
    entry.generation = record.generation;
    entry.used = record.used != 0;
    if (!entry.used) {
      free_.push_back(slot);
      continue;
    }
    entry.file =
        OpenFile{InodeId(record.node), (record.flags & restart::kWriteAccess) != 0,
                 (record.flags & restart::kWriteOnly) != 0, (record.flags & restart::kOwn) != 0, nullptr};
    entry.file.uid = record.uid;
    entry.file.gid = record.gid;
    entry.file.incomplete = (record.flags & restart::kIncomplete) != 0;
    entry.file.last_writer = (record.flags & restart::kLastWriter) != 0;
    by_node_.emplace(entry.file.node, slot);
    if (record.unique != 0) restored_[record.unique] = id_of(slot, entry.generation);
  }
}

const OpenFiles::Slot* OpenFiles::get(HandleId id) const {
  const auto slot = static_cast<std::uint32_t>(id.value());
  const auto generation = static_cast<std::uint32_t>(id.value() >> 32);
  if (slot >= slots_.size()) return nullptr;
  return slots_[slot].used && slots_[slot].generation == generation ? &slots_[slot] : nullptr;
}

HandleId OpenFiles::add(OpenFile file, std::uint64_t unique) {
  MutexLock lock(mutex_);
  if (free_.empty()) {
    free_.push_back(static_cast<std::uint32_t>(slots_.size()));
    slots_.emplace_back();
  }
  const std::uint32_t slot = free_.back();
  free_.pop_back();
  Slot& entry = slots_[slot];
  ++entry.generation;
  entry.used = true;
  entry.file = std::move(file);
  by_node_.emplace(entry.file.node, slot);
  if (state_ != nullptr) {
    CHECK(slot < restart::kMaxOpens);  // far above the limit of open files of any machine
    restart::OpenRecord& record = state_->open(slot);
    record.generation = entry.generation;
    record.flags = flags_of(entry.file);
    record.node = entry.file.node.value();
    record.unique = unique;
    record.uid = entry.file.uid;
    record.gid = entry.file.gid;
    if (state_->header().open_slots <= slot) state_->header().open_slots = slot + 1;
    restart::in_order();
    record.used = 1;
  }
  return id_of(slot, entry.generation);
}

std::optional<HandleId> OpenFiles::restored(std::uint64_t unique) const {
  MutexLock lock(mutex_);
  const auto it = restored_.find(unique);
  if (unique == 0 || it == restored_.end() || get(it->second) == nullptr) return std::nullopt;
  return it->second;
}

std::vector<OpenFile> OpenFiles::list() const {
  MutexLock lock(mutex_);
  std::vector<OpenFile> files;
  for (std::uint32_t slot = 0; slot < slots_.size(); ++slot) {
    if (!slots_[slot].used) continue;
    files.push_back(slots_[slot].file);
    files.back().id = id_of(slot, slots_[slot].generation);
  }
  return files;
}

std::vector<OpenFile> OpenFiles::of_node(InodeId node) const {
  MutexLock lock(mutex_);
  std::vector<OpenFile> files;
  for (auto it = by_node_.lower_bound({node, 0u}); it != by_node_.end() && it->first == node; ++it) {
    files.push_back(slots_[it->second].file);
    files.back().id = id_of(it->second, slots_[it->second].generation);
  }
  return files;
}

std::optional<OpenFile> OpenFiles::find(HandleId id) const {
  MutexLock lock(mutex_);
  const Slot* slot = get(id);
  if (slot == nullptr) return std::nullopt;
  return slot->file;
}

void OpenFiles::set_content(HandleId id, std::shared_ptr<const std::string> content) {
  MutexLock lock(mutex_);
  if (const Slot* slot = get(id)) const_cast<Slot*>(slot)->file.content = std::move(content);
}

void OpenFiles::set_flag(HandleId id, bool OpenFile::* flag, bool value) {
  MutexLock lock(mutex_);
  auto* slot = const_cast<Slot*>(get(id));
  if (slot == nullptr) return;
  slot->file.*flag = value;
  if (state_ != nullptr) state_->open(static_cast<std::uint32_t>(id.value())).flags = flags_of(slot->file);
}

void OpenFiles::set_last_writer(HandleId id) {
  const auto file = find(id);
  if (!file || file->last_writer) return;
  clear_last_writer(file->node);
  set_flag(id, &OpenFile::last_writer, true);
}

void OpenFiles::clear_last_writer(InodeId node) {
  for (const OpenFile& file : of_node(node))
    if (file.last_writer) set_flag(file.id, &OpenFile::last_writer, false);
}

std::optional<OpenFile> OpenFiles::remove(HandleId id) {
  MutexLock lock(mutex_);
  auto* slot = const_cast<Slot*>(get(id));
  if (slot == nullptr) return std::nullopt;
  slot->used = false;
  by_node_.erase(std::pair(slot->file.node, static_cast<std::uint32_t>(id.value())));
  if (state_ != nullptr) state_->open(static_cast<std::uint32_t>(id.value())).used = 0;
  OpenFile file = std::exchange(slot->file, OpenFile{});
  free_.push_back(static_cast<std::uint32_t>(id.value()));
  return file;
}

}  // namespace sluice::fuse
