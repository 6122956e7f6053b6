#include "fuse/files/open_files.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace sluice::fuse {
namespace {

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
    static_cast<HandleState&>(entry.file) = record.state.load<HandleState>();
    entry.file.id = id_of(slot, entry.generation);
    entry.file.unique = record.unique;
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

void OpenFiles::save(std::uint32_t slot) {
  if (state_ != nullptr) state_->open(slot).state.store<HandleState>(slots_[slot].file);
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
  entry.file.id = id_of(slot, entry.generation);
  entry.file.unique = unique;
  by_node_.emplace(entry.file.node, slot);
  if (state_ != nullptr) {
    CHECK(slot < restart::kMaxOpens);  // far above the limit of open files of any machine
    restart::OpenRecord& record = state_->open(slot);
    record.generation = entry.generation;
    record.unique = unique;
    save(slot);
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
  for (const Slot& slot : slots_)
    if (slot.used) files.push_back(slot.file);
  return files;
}

std::vector<OpenFile> OpenFiles::of_node(InodeId node) const {
  MutexLock lock(mutex_);
  std::vector<OpenFile> files;
  for (auto it = by_node_.lower_bound({node, 0u}); it != by_node_.end() && it->first == node; ++it)
    files.push_back(slots_[it->second].file);
  return files;
}

Origin OpenFiles::origin_of(InodeId node) const {
  MutexLock lock(mutex_);
  Origin origin = Origin::existing;
  for (auto it = by_node_.lower_bound({node, 0u}); it != by_node_.end() && it->first == node; ++it)
    origin = std::max(origin, slots_[it->second].file.origin);
  return origin;
}

void OpenFiles::raise_origin(InodeId node, Origin origin, std::uint64_t unique) {
  MutexLock lock(mutex_);
  for (auto it = by_node_.lower_bound({node, 0u}); it != by_node_.end() && it->first == node; ++it) {
    OpenFile& file = slots_[it->second].file;
    if (!file.write_access || (unique != 0 && file.unique > unique)) continue;
    file.origin = std::max(file.origin, origin);
    save(it->second);
  }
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

void OpenFiles::set_flag(HandleId id, bool HandleState::* flag, bool value) {
  MutexLock lock(mutex_);
  auto* slot = const_cast<Slot*>(get(id));
  if (slot == nullptr) return;
  slot->file.*flag = value;
  save(static_cast<std::uint32_t>(id.value()));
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
