#include "fuse/files/inode_table.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "base/log.h"
#include "fuse/files/kind.h"

namespace sluice::fuse {
namespace {

std::uint32_t slot_of(InodeId id) {
  return static_cast<std::uint32_t>(id.value());
}
std::uint32_t generation_of(InodeId id) {
  return static_cast<std::uint32_t>(id.value() >> 32);
}

std::string join(const std::string& directory, std::string_view name) {
  std::string path;
  path.reserve(directory.size() + 1 + name.size());
  path = directory;
  if (!path.empty()) path += '/';
  path += name;
  return path;
}

std::shared_ptr<const FileNames> make_names(std::string path, FileKind kind) {
  std::string database(database_of(kind, path));
  return std::make_shared<const FileNames>(FileNames{std::move(path), std::move(database)});
}

}  // namespace

std::size_t InodeTable::KeyHash::operator()(const Key& key) const noexcept {
  return std::hash<std::string_view>{}(key.name) ^ (key.parent * 0x9e3779b97f4a7c15ULL);
}

InodeTable::InodeTable(ino_t root_ino, restart::State* state) : state_(state) {
  MutexLock lock(mutex_);
  nodes_.push_back(std::make_unique<Node>());
  auto root = std::make_unique<Node>();
  root->used = root->linked = true;
  root->kind = FileKind::directory;
  root->backing_ino = root_ino;
  root->lookups = 1;
  nodes_.push_back(std::move(root));
}

InodeTable::Node* InodeTable::get(InodeId id) const {
  const std::uint32_t slot = slot_of(id);
  if (slot == 0 || slot >= nodes_.size()) return nullptr;
  Node& node = *nodes_[slot];
  return node.used && node.generation == generation_of(id) ? &node : nullptr;
}

InodeId InodeTable::id_of(std::uint32_t slot) const {
  return InodeId(std::uint64_t{nodes_[slot]->generation} << 32 | slot);
}

std::optional<InodeId> InodeTable::lookup_name(InodeId parent, std::string_view name) const {
  const auto it = by_name_.find(Key{parent.value(), name});
  if (it == by_name_.end()) return std::nullopt;
  return id_of(it->second);
}

std::shared_ptr<const FileNames> InodeTable::names_of(const Node& node) const {
  if (node.names && (!node.linked || node.names_epoch == names_epoch_)) return node.names;
  std::string path;
  if (const Node* parent = get(node.parent)) path = join(names_of(*parent)->path, node.name);
  node.names = make_names(std::move(path), node.kind);
  node.names_epoch = names_epoch_;
  return node.names;
}

NodeView InodeTable::view(InodeId id, const Node& node) const {
  return NodeView{id,
                  node.kind,
                  node.backing_ino,
                  node.linked,
                  node.opens,
                  names_of(node),
                  node.open.file,
                  node.open.backing_id,
                  node.open.hidden};
}

std::optional<NodeView> InodeTable::find(InodeId id) const {
  MutexLock lock(mutex_);
  const Node* node = get(id);
  if (node == nullptr) return std::nullopt;
  return view(id, *node);
}

std::optional<NodeView> InodeTable::child(InodeId parent, std::string_view name) const {
  MutexLock lock(mutex_);
  const auto id = lookup_name(parent, name);
  if (!id) return std::nullopt;
  return view(*id, *get(*id));
}

std::optional<InodeId> InodeTable::find_path(std::string_view path) const {
  MutexLock lock(mutex_);
  InodeId at = kRootNode;
  while (!path.empty()) {
    const std::size_t slash = path.find('/');
    const auto next = lookup_name(at, path.substr(0, slash));
    if (!next) return std::nullopt;
    at = *next;
    path = slash == std::string_view::npos ? std::string_view{} : path.substr(slash + 1);
  }
  return at;
}

std::optional<std::string> InodeTable::child_path(InodeId parent, std::string_view name) const {
  MutexLock lock(mutex_);
  const Node* node = get(parent);
  if (node == nullptr || !node->linked) return std::nullopt;
  return join(names_of(*node)->path, name);
}

std::optional<InodeId> InodeTable::enter(InodeId parent, std::string_view name, ino_t backing_ino,
                                         FileKind kind, bool fresh) {
  MutexLock lock(mutex_);
  Node* directory = get(parent);
  if (directory == nullptr || !directory->linked) return std::nullopt;
  if (const auto known = lookup_name(parent, name)) {
    Node& node = *get(*known);
    const bool same_type = (node.kind == FileKind::directory) == (kind == FileKind::directory);
    if (!fresh && node.backing_ino == backing_ino && same_type) {
      ++node.lookups;
      store_lookups(*known);
      return known;
    }
    unlink_node(*known);
  }
  const auto slot = free_slot();
  if (!slot) return std::nullopt;
  Node& node = *nodes_[*slot];
  const std::uint32_t generation = node.generation + 1;
  node = Node{};
  node.generation = generation;
  node.used = node.linked = true;
  node.kind = kind;
  node.parent = parent;
  node.name = name;
  node.backing_ino = backing_ino;
  node.lookups = 1;
  ++directory->children;
  by_name_.emplace(Key{parent.value(), node.name}, *slot);
  store_new(*slot);
  return id_of(*slot);
}

std::optional<std::uint32_t> InodeTable::free_slot() {
  if (!free_slots_.empty()) {
    const std::uint32_t slot = free_slots_.back();
    free_slots_.pop_back();
    return slot;
  }
  if (state_ != nullptr && nodes_.size() >= restart::kMaxNodes) return std::nullopt;
  nodes_.push_back(std::make_unique<Node>());
  return static_cast<std::uint32_t>(nodes_.size() - 1);
}

void InodeTable::forget(InodeId id, std::uint64_t lookups) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr || id == kRootNode) return;
  node->lookups -= std::min(lookups, node->lookups);
  store_lookups(id);
  release_if_unused(id);
}

void InodeTable::unlink_node(InodeId id) {
  Node& node = *get(id);
  CHECK(node.linked);
  names_of(node);  // cache its last name
  by_name_.erase(Key{node.parent.value(), node.name});
  node.linked = false;
  if (auto* stored = record(id)) stored->linked = 0;
  const InodeId parent = std::exchange(node.parent, InodeId{});
  Node* directory = get(parent);
  CHECK(directory != nullptr && directory->children > 0);
  --directory->children;
  release_if_unused(parent);
  release_if_unused(id);
}

void InodeTable::release_if_unused(InodeId id) {
  Node* node = get(id);
  if (node == nullptr || id == kRootNode) return;
  if (node->lookups != 0 || node->children != 0 || node->opens != 0) return;
  node->lookups = 1;  // stops the recursion from unlink_node()
  if (node->linked) unlink_node(id);
  if (auto* stored = record(id)) stored->used = 0;
  const std::uint32_t generation = node->generation;
  *node = Node{};
  node->generation = generation;
  free_slots_.push_back(slot_of(id));
}

void InodeTable::removed(InodeId parent, std::string_view name) {
  MutexLock lock(mutex_);
  if (const auto id = lookup_name(parent, name)) unlink_node(*id);
}

void InodeTable::detach_idle(InodeId parent, std::string_view name) {
  MutexLock lock(mutex_);
  const auto id = lookup_name(parent, name);
  if (!id) return;
  const Node& node = *get(*id);
  if (node.opens == 0 && node.kind != FileKind::directory) unlink_node(*id);
}

void InodeTable::moved(InodeId parent, std::string_view name, InodeId new_parent, std::string_view new_name) {
  MutexLock lock(mutex_);
  const auto id = lookup_name(parent, name);
  if (const auto replaced = lookup_name(new_parent, new_name); replaced && replaced != id)
    unlink_node(*replaced);
  Node* target = get(new_parent);
  if (!id) return;
  Node& node = *get(*id);
  if (target == nullptr || !target->linked) {
    unlink_node(*id);
    return;
  }
  by_name_.erase(Key{parent.value(), node.name});
  ++target->children;
  node.parent = new_parent;
  node.name = new_name;
  store_move(slot_of(*id));
  node.names.reset();
  if (node.kind == FileKind::directory) ++names_epoch_;
  by_name_.emplace(Key{new_parent.value(), node.name}, slot_of(*id));
  Node* source = get(parent);
  CHECK(source != nullptr && source->children > 0);
  --source->children;
  release_if_unused(parent);
}

void InodeTable::lost_name(InodeId id) {
  MutexLock lock(mutex_);
  if (const Node* node = get(id); node != nullptr && node->linked) unlink_node(id);
}

void InodeTable::set_kind(InodeId id, FileKind kind) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr || node->kind == kind) return;
  node->kind = kind;
  if (auto* stored = record(id)) stored->kind = static_cast<std::uint8_t>(kind);
  if (node->linked)
    node->names.reset();
  else
    node->names = make_names(names_of(*node)->path, kind);
}

std::optional<OpenState> InodeTable::add_open(InodeId id) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr || node->opens == 0) return std::nullopt;
  ++node->opens;
  return node->open;
}

void InodeTable::first_open(InodeId id, OpenState state) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  CHECK(node != nullptr && node->opens == 0);
  node->opens = 1;
  node->open = std::move(state);
  if (auto* stored = record(id)) stored->backing_id = node->open.backing_id;
}

void InodeTable::set_hidden(InodeId id) {
  MutexLock lock(mutex_);
  if (Node* node = get(id)) node->open.hidden = true;
}

void InodeTable::replace_file(InodeId id, std::shared_ptr<const BackingFile> file) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  CHECK(node != nullptr && node->opens > 0);
  std::swap(node->open.file, file);
}

OpenState InodeTable::drop_open(InodeId id) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr || node->opens == 0) return {};
  if (--node->opens > 0) return {};
  OpenState last = std::exchange(node->open, OpenState{});
  if (auto* stored = record(id)) stored->backing_id = 0;  // before the id is closed
  release_if_unused(id);
  return last;
}

std::vector<InodeId> InodeTable::side_files() const {
  MutexLock lock(mutex_);
  std::vector<InodeId> found;
  for (std::uint32_t slot = 1; slot < nodes_.size(); ++slot) {
    const Node& node = *nodes_[slot];
    if (node.used && (node.kind == FileKind::wal || node.kind == FileKind::shm)) found.push_back(id_of(slot));
  }
  return found;
}

std::size_t InodeTable::size() const {
  MutexLock lock(mutex_);
  return nodes_.size() - 1 - free_slots_.size();
}

// Saves and restores the InodeTable for a hot restart.

restart::NodeRecord* InodeTable::record(InodeId id) const {
  const auto slot = static_cast<std::uint32_t>(id.value());
  return state_ == nullptr || id == kRootNode ? nullptr : &state_->node(slot);
}

void InodeTable::store_new(std::uint32_t slot) {
  if (state_ == nullptr) return;
  const Node& node = *nodes_[slot];
  restart::NodeRecord& to = state_->node(slot);
  to.generation = node.generation;
  to.linked = 1;
  to.kind = static_cast<std::uint8_t>(node.kind);
  to.parent = node.parent.value();
  to.backing_ino = node.backing_ino;
  to.lookups = node.lookups;
  to.backing_id = 0;
  restart::store_name(to.name, node.name);
  state_->header().node_slots = std::max(state_->header().node_slots, slot + 1);
  restart::in_order();
  to.used = 1;
  restart::in_order();
}

void InodeTable::store_lookups(InodeId id) {
  if (auto* to = record(id)) to->lookups = get(id)->lookups;
}

// Name and parent must change atomically, so write an intent record first. Replaying it is idempotent.
void InodeTable::store_move(std::uint32_t slot) {
  if (state_ == nullptr) return;
  restart::MoveRecord& move = state_->header().move;
  move.slot = slot;
  move.new_parent = nodes_[slot]->parent.value();
  restart::store_name(move.new_name, nodes_[slot]->name);
  restart::in_order();
  move.active.store(1, std::memory_order_release);
  restart::in_order();
  finish_move();
}

void InodeTable::finish_move() {
  restart::MoveRecord& move = state_->header().move;
  restart::NodeRecord& to = state_->node(move.slot);
  to.parent = move.new_parent;
  restart::store_name(to.name, restart::load_name(move.new_name));
  restart::in_order();
  move.active.store(0, std::memory_order_release);
  restart::in_order();
}

void InodeTable::load(std::uint32_t slot) {
  const restart::NodeRecord& from = state_->node(slot);
  Node& node = *nodes_[slot];
  node.generation = from.generation;
  if (from.used == 0) return;
  node.used = true;
  node.linked = from.linked != 0;
  node.kind = static_cast<FileKind>(from.kind);
  node.parent = InodeId(from.parent);
  node.name = restart::load_name(from.name);
  node.backing_ino = from.backing_ino;
  node.lookups = from.lookups;
  node.open.backing_id = from.backing_id;
}

// If the parent is missing or the name is taken, the previous process died while unlinking this node.
void InodeTable::link_up(std::uint32_t slot) {
  Node& node = *nodes_[slot];
  Node* parent = get(node.parent);
  const bool named = node.linked && parent != nullptr && parent->linked &&
                     by_name_.emplace(Key{node.parent.value(), node.name}, slot).second;
  if (named) {
    ++parent->children;
    return;
  }
  node.linked = false;
  node.parent = InodeId{};
  node.names = std::make_shared<const FileNames>(FileNames{node.name, {}});
  state_->node(slot).linked = 0;
}

std::vector<int> InodeTable::restore(const std::unordered_map<std::uint64_t, unsigned>& opens) {
  CHECK(state_ != nullptr);
  MutexLock lock(mutex_);
  if (state_->header().move.active.load(std::memory_order_acquire) != 0) finish_move();
  const std::uint32_t slots = std::min(state_->header().node_slots, restart::kMaxNodes);
  while (nodes_.size() < slots) nodes_.push_back(std::make_unique<Node>());
  for (std::uint32_t slot = 2; slot < slots; ++slot) load(slot);
  std::vector<int> unused_ids;
  for (std::uint32_t slot = 2; slot < slots; ++slot) {
    Node& node = *nodes_[slot];
    if (!node.used) continue;
    const auto open = opens.find(id_of(slot).value());
    node.opens = open == opens.end() || node.kind == FileKind::virtual_file ? 0 : open->second;
    if (node.opens == 0 && node.open.backing_id != 0) {
      unused_ids.push_back(std::exchange(node.open.backing_id, 0));
      state_->node(slot).backing_id = 0;
    }
    link_up(slot);
  }
  for (std::uint32_t slot = 2; slot < slots; ++slot)
    if (!nodes_[slot]->used) free_slots_.push_back(slot);
  for (std::uint32_t slot = 2; slot < slots; ++slot)
    if (nodes_[slot]->used) release_if_unused(id_of(slot));
  return unused_ids;
}

}  // namespace sluice::fuse
