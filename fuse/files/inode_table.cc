#include "fuse/files/inode_table.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "base/log.h"
#include "fuse/files/kind.h"
#include "fuse/files/shown_inode.h"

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

InodeTable::InodeTable(ino_t root_ino, restart::State* state) : records_(state) {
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

std::optional<InodeId> InodeTable::resolve_name(InodeId parent, std::string_view name) const {
  const auto id = lookup_name(parent, name);
  if (!id || get(*id)->links != Links::alias) return id;
  return shared_.at(get(*id)->backing_ino).node;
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
  return NodeView{node,
                  id,
                  node.linked,
                  node.opens,
                  names_of(node),
                  node.open.file,
                  node.open.backing_id,
                  node.open.hidden,
                  node.stale,
                  node.links == Links::shared};
}

std::optional<NodeView> InodeTable::find(InodeId id) const {
  MutexLock lock(mutex_);
  const Node* node = get(id);
  if (node == nullptr) return std::nullopt;
  return view(id, *node);
}

std::optional<NodeView> InodeTable::child(InodeId parent, std::string_view name) const {
  MutexLock lock(mutex_);
  const auto id = resolve_name(parent, name);
  if (!id) return std::nullopt;
  return view(*id, *get(*id));
}

std::optional<InodeId> InodeTable::find_path(std::string_view path) const {
  MutexLock lock(mutex_);
  InodeId at = kRootNode;
  while (!path.empty()) {
    const std::size_t slash = path.find('/');
    const auto next = resolve_name(at, path.substr(0, slash));
    if (!next) return std::nullopt;
    at = *next;
    path = slash == std::string_view::npos ? std::string_view{} : path.substr(slash + 1);
  }
  return at;
}

std::set<std::string> InodeTable::passthrough_wals() const {
  MutexLock lock(mutex_);
  std::set<std::string> databases;
  for (const std::unique_ptr<Node>& node : nodes_) {
    if (node && node->used && node->linked && node->kind == FileKind::wal && node->open.backing_id != 0)
      databases.insert(names_of(*node)->database);
  }
  return databases;
}

std::optional<std::string> InodeTable::child_path(InodeId parent, std::string_view name) const {
  MutexLock lock(mutex_);
  const Node* node = get(parent);
  if (node == nullptr || !node->linked) return std::nullopt;
  return join(names_of(*node)->path, name);
}

std::optional<InodeId> InodeTable::enter(InodeId parent, std::string_view name, ino_t backing_ino,
                                         FileKind kind, bool fresh, bool shared) {
  MutexLock lock(mutex_);
  Node* directory = get(parent);
  if (directory == nullptr || !directory->linked) return std::nullopt;
  if (const auto known = resolve_name(parent, name)) {
    Node& node = *get(*known);
    const bool same_type = (node.kind == FileKind::directory) == (kind == FileKind::directory);
    if (!fresh && node.backing_ino == backing_ino && same_type) {
      ++node.lookups;
      store_lookups(*known);
      return known;
    }
    remove_name(*lookup_name(parent, name));
  }
  if (const auto it = shared_.find(backing_ino); it != shared_.end()) {
    const InodeId id = it->second.node;
    Node& node = *get(id);
    // Without a name or an open descriptor, the inode number may have passed to another file.
    if (!fresh && kind == FileKind::plain && node.kind == kind && (node.linked ? shared : node.opens > 0)) {
      if (!node.linked) {
        set_name(id, parent, name);
      } else if (const auto alias = add_node(parent, name, backing_ino, kind, Links::alias)) {
        it->second.aliases.push_back(*alias);
      } else {
        return std::nullopt;
      }
      ++node.lookups;
      store_lookups(id);
      return id;
    }
  }
  const auto added = add_node(parent, name, backing_ino, kind, Links::single);
  if (added && shared) mark_shared(*added);
  return added;
}

void InodeTable::share(InodeId id) {
  MutexLock lock(mutex_);
  if (const Node* node = get(id); node != nullptr && node->links == Links::single) mark_shared(id);
}

std::optional<InodeId> InodeTable::find_shared(ino_t backing_ino) const {
  MutexLock lock(mutex_);
  const auto it = shared_.find(backing_ino);
  return it != shared_.end() ? std::optional(it->second.node) : std::nullopt;
}

bool InodeTable::has_aliases(InodeId id) const {
  MutexLock lock(mutex_);
  const Node* node = get(id);
  return node != nullptr && node->links == Links::shared && !shared_.at(node->backing_ino).aliases.empty();
}

void InodeTable::mark_shared(InodeId id) {
  Node& node = *get(id);
  if (const auto it = shared_.find(node.backing_ino); it != shared_.end()) unshare(it->second.node);
  shared_[node.backing_ino].node = id;
  node.links = Links::shared;
  save(id);
}

void InodeTable::unshare(InodeId id) {
  Node& node = *get(id);
  const std::vector<InodeId> aliases = std::move(shared_.at(node.backing_ino).aliases);
  shared_.erase(node.backing_ino);
  for (const InodeId alias : aliases) unlink_node(alias);
  node.links = Links::single;
  save(id);
}

void InodeTable::set_name(InodeId id, InodeId parent, std::string_view name) {
  Node& node = *get(id);
  const InodeId old_parent = node.parent;
  const bool had_name = std::exchange(node.linked, true);
  if (had_name) by_name_.erase(Key{old_parent.value(), node.name});
  ++get(parent)->children;
  node.parent = parent;
  node.name = name;
  records_.move(slot_of(id), parent.value(), node.name);
  if (auto* stored = records_.find(slot_of(id))) stored->linked = 1;
  node.names.reset();
  if (node.kind == FileKind::directory) ++names_epoch_;
  by_name_.emplace(Key{parent.value(), node.name}, slot_of(id));
  if (!had_name) return;
  Node* source = get(old_parent);
  CHECK(source != nullptr && source->children > 0);
  --source->children;
  release_if_unused(old_parent);
}

// A shared node that loses its own name takes over the name of an alias.
void InodeTable::remove_name(InodeId id) {
  Node& node = *get(id);
  if (node.links == Links::single) return unlink_node(id);
  std::vector<InodeId>& aliases = shared_.at(node.backing_ino).aliases;
  if (std::erase(aliases, id) != 0 || aliases.empty()) return unlink_node(id);
  const InodeId alias = aliases.back();
  aliases.pop_back();
  set_name(id, get(alias)->parent, get(alias)->name);  // first, so that a crash leaves the node a name
  unlink_node(alias);
  by_name_.emplace(Key{node.parent.value(), node.name}, slot_of(id));
}

std::optional<InodeId> InodeTable::add_node(InodeId parent, std::string_view name, ino_t backing_ino,
                                            FileKind kind, Links links) {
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
  node.incarnation = free_incarnation(backing_ino);
  node.links = links;
  node.lookups = links == Links::alias ? 0 : 1;
  ++get(parent)->children;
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
  if (!records_.has_room_for(nodes_.size())) return std::nullopt;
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
  if (node.opens > 0) former_names_.try_emplace(slot_of(id), node.names);
  by_name_.erase(Key{node.parent.value(), node.name});
  node.linked = false;
  if (auto* stored = records_.find(slot_of(id))) stored->linked = 0;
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
  if (node->links == Links::alias && node->linked) return;
  if (node->lookups != 0 || node->children != 0 || node->opens != 0) return;
  node->lookups = 1;  // stops the recursion from unlink_node()
  if (node->links == Links::shared) unshare(id);
  if (node->linked) unlink_node(id);
  if (auto* stored = records_.find(slot_of(id))) stored->used = 0;
  const std::uint32_t generation = node->generation;
  *node = Node{};
  node->generation = generation;
  free_slots_.push_back(slot_of(id));
}

void InodeTable::removed(InodeId parent, std::string_view name) {
  MutexLock lock(mutex_);
  if (const auto id = lookup_name(parent, name)) remove_name(*id);
}

void InodeTable::detach_idle(InodeId parent, std::string_view name, std::optional<ino_t> kept) {
  MutexLock lock(mutex_);
  const auto id = lookup_name(parent, name);
  if (!id) return;
  const Node& node = *get(*id);
  if (node.backing_ino == kept) return;
  // A shared node is found again by its inode. If it kept a name that is gone, its other names would fail.
  if ((node.opens == 0 || node.links == Links::shared) && node.kind != FileKind::directory) remove_name(*id);
}

void InodeTable::moved(InodeId parent, std::string_view name, InodeId new_parent, std::string_view new_name) {
  MutexLock lock(mutex_);
  const auto replaced = lookup_name(new_parent, new_name);
  if (replaced && replaced != lookup_name(parent, name)) remove_name(*replaced);
  // If both names were links to one file, that removal can have given this name to another node.
  const auto id = lookup_name(parent, name);
  Node* target = get(new_parent);
  if (!id) return;
  if (target == nullptr || !target->linked) return remove_name(*id);
  if (const Node& node = *get(*id); node.opens > 0) former_names_.try_emplace(slot_of(*id), names_of(node));
  set_name(*id, new_parent, new_name);
}

void InodeTable::lost_name(InodeId id) {
  MutexLock lock(mutex_);
  if (const Node* node = get(id); node != nullptr && node->linked) remove_name(id);
}

void InodeTable::set_kind(InodeId id, FileKind kind) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr || node->kind == kind) return;
  node->kind = kind;
  save(id);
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
  if (node->stale) stale_.insert(slot_of(id));
  node->open = std::move(state);
  if (auto* stored = records_.find(slot_of(id))) {
    stored->backing_id = node->open.backing_id;
    stored->write_state = restart::WriteState::published;
  }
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

void InodeTable::restore_file(InodeId id, std::shared_ptr<const BackingFile> file) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node != nullptr && node->opens > 0 && !node->open.file) node->open.file = std::move(file);
}

OpenState InodeTable::drop_open(InodeId id) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr || node->opens == 0) return {};
  if (--node->opens > 0) return {};
  stale_.erase(slot_of(id));
  former_names_.erase(slot_of(id));
  OpenState last = std::exchange(node->open, OpenState{});
  if (auto* stored = records_.find(slot_of(id))) stored->backing_id = 0;  // before the id is closed
  release_if_unused(id);
  return last;
}

void InodeTable::set_former_path(InodeId id, std::string path) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node != nullptr && !node->linked && node->kind == FileKind::plain && node->opens == 0)
    node->names = make_names(std::move(path), node->kind);
}

void InodeTable::set_regular(InodeId id) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node != nullptr && !std::exchange(node->regular, true)) save(id);
}

void InodeTable::show_counter(InodeId id, std::uint32_t counter) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr) return;
  node->shown_counter = counter;
  save(id);
}

void InodeTable::store_file_id(InodeId id, std::uint64_t file_id) {
  MutexLock lock(mutex_);
  if (auto* record = get(id) != nullptr ? records_.find(slot_of(id)) : nullptr) record->file_id = file_id;
}

void InodeTable::store_write_state(InodeId id, restart::WriteState state) {
  MutexLock lock(mutex_);
  auto* record = get(id) != nullptr ? records_.find(slot_of(id)) : nullptr;
  if (record != nullptr && record->write_state != restart::WriteState::discarded) record->write_state = state;
}

restart::NodeRecord InodeTable::stored_record(InodeId id) const {
  MutexLock lock(mutex_);
  const auto* record = get(id) != nullptr ? records_.find(slot_of(id)) : nullptr;
  return record != nullptr ? *record : restart::NodeRecord{};
}

void InodeTable::set_stale(InodeId id) {
  MutexLock lock(mutex_);
  Node* node = get(id);
  if (node == nullptr) return;
  node->stale = true;
  if (auto* stored = records_.find(slot_of(id))) stored->fence = restart::FenceState::begun;
  if (node->opens > 0) stale_.insert(slot_of(id));
}

void InodeTable::store_fence_complete(InodeId id) {
  MutexLock lock(mutex_);
  const Node* node = get(id);
  if (node == nullptr) return;
  CHECK(node->stale);
  if (auto* stored = records_.find(slot_of(id))) stored->fence = restart::FenceState::complete;
}

std::vector<NodeView> InodeTable::stale_nodes() const {
  MutexLock lock(mutex_);
  std::vector<NodeView> found;
  for (const std::uint32_t slot : stale_) found.push_back(view(id_of(slot), *nodes_[slot]));
  return found;
}

std::vector<NodeView> InodeTable::formerly_at(std::string_view path) const {
  MutexLock lock(mutex_);
  std::vector<NodeView> found;
  for (const auto& [slot, names] : former_names_)
    if (names->path == path && nodes_[slot]->links == Links::single)
      found.push_back(view(id_of(slot), *nodes_[slot]));
  return found;
}

std::uint8_t InodeTable::free_incarnation(ino_t backing_ino) const {
  std::set<std::uint8_t> taken;
  for (const std::uint32_t slot : stale_)
    if (nodes_[slot]->backing_ino == backing_ino) taken.insert(nodes_[slot]->incarnation);
  std::uint8_t incarnation = 0;
  while (incarnation < kMaxIncarnation && taken.contains(incarnation)) ++incarnation;
  return incarnation;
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

void InodeTable::store_new(std::uint32_t slot) {
  const Node& node = *nodes_[slot];
  restart::NodeRecord to{};
  to.generation = node.generation;
  to.linked = 1;
  to.state.store<InodeState>(node);
  to.parent = node.parent.value();
  to.lookups = node.lookups;
  restart::store_name(to.name, node.name);
  records_.add(slot, to);
}

void InodeTable::save(InodeId id) {
  if (auto* to = records_.find(slot_of(id))) to->state.store<InodeState>(*get(id));
}

void InodeTable::store_lookups(InodeId id) {
  if (auto* to = records_.find(slot_of(id))) to->lookups = get(id)->lookups;
}

void InodeTable::load(std::uint32_t slot) {
  const restart::NodeRecord& from = *records_.find(slot);
  Node& node = *nodes_[slot];
  node.generation = from.generation;
  if (from.used == 0) return;
  node.used = true;
  static_cast<InodeState&>(node) = from.state.load<InodeState>();
  node.stale = from.fence != restart::FenceState::none;
  node.linked = from.linked != 0 && from.fence != restart::FenceState::complete;
  node.parent = InodeId(from.parent);
  node.name = restart::load_name(from.name);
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
  // Its last path is lost only if its directory has gone too.
  node.names =
      parent != nullptr ? names_of(node) : std::make_shared<const FileNames>(FileNames{node.name, {}});
  if (node.opens > 0) former_names_.emplace(slot, node.names);
  node.linked = false;
  node.parent = InodeId{};
  records_.find(slot)->linked = 0;
}

// Runs after the other nodes have their names, so that an alias yields a name that its node has taken over.
void InodeTable::restore_aliases(std::uint32_t slots) {
  for (std::uint32_t slot = 2; slot < slots; ++slot) {
    Node& node = *nodes_[slot];
    if (!node.used || node.links != Links::alias) continue;
    const auto it = shared_.find(node.backing_ino);
    if (it == shared_.end()) node.linked = false;
    link_up(slot);
    if (node.linked) it->second.aliases.push_back(id_of(slot));
  }
}

std::vector<int> InodeTable::restore(const std::unordered_map<std::uint64_t, unsigned>& opens) {
  MutexLock lock(mutex_);
  const std::uint32_t slots = records_.recover();
  while (nodes_.size() < slots) nodes_.push_back(std::make_unique<Node>());
  for (std::uint32_t slot = 2; slot < slots; ++slot) load(slot);
  std::vector<int> unused_ids;
  for (std::uint32_t slot = 2; slot < slots; ++slot) {
    Node& node = *nodes_[slot];
    if (!node.used || node.links == Links::alias) continue;
    if (node.links == Links::shared) mark_shared(id_of(slot));
    const auto open = opens.find(id_of(slot).value());
    node.opens = open == opens.end() || node.kind == FileKind::virtual_file ? 0 : open->second;
    if (node.opens == 0 && node.open.backing_id != 0) {
      unused_ids.push_back(std::exchange(node.open.backing_id, 0));
      records_.find(slot)->backing_id = 0;
    }
    if (node.stale && node.opens > 0) stale_.insert(slot);
    if (node.stale && node.opens == 0) node.linked = false;
    link_up(slot);
  }
  restore_aliases(slots);
  for (std::uint32_t slot = 2; slot < slots; ++slot)
    if (!nodes_[slot]->used) free_slots_.push_back(slot);
  for (std::uint32_t slot = 2; slot < slots; ++slot)
    if (nodes_[slot]->used) release_if_unused(id_of(slot));
  return unused_ids;
}

}  // namespace sluice::fuse
