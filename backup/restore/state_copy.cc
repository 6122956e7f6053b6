#include "backup/restore/state_copy.h"

#include "backup/archive/heartbeat.h"
#include "backup/archive/tree.h"
#include "backup/restore/moment.h"
#include "base/parallel.h"

namespace sluice::backup {
namespace {

Result<void> copy_object(ObjectStore& from, ObjectStore& to, const ObjectInfo& object) {
  TRY_ASSIGN(const auto writer, to.create(object.key, object.stored_ms, IfExists::replace));
  writer->expect_size(object.size);
  Bytes buffer(std::min<std::uint64_t>(object.size, ObjectStore::kMaxReadBytes / 2));
  for (std::uint64_t at = 0; at < object.size; at += buffer.size()) {
    const ByteSpan piece = ByteSpan(buffer).first(std::min<std::uint64_t>(buffer.size(), object.size - at));
    TRY(from.read(object.key, at, piece));
    TRY(writer->write(piece));
  }
  return writer->finish();
}

}  // namespace

Result<void> copy_latest_state(ObjectStore& from, ObjectStore& to) {
  TRY_ASSIGN(const Inventory inventory, read_inventory(from));
  TRY_ASSIGN(const Selection selection, select_points(from, Latest{}, {inventory}));
  TRY_ASSIGN(const std::int64_t files_ms, find_time_of_files(from, selection));
  Tree tree;
  TRY(read_tree(from, files_ms, tree, inventory));
  if (tree.damage) return *tree.damage;

  Heartbeat heartbeat{tree.origin.time_ms, 1};  // its inventory lets a restore notice missing objects
  std::vector<ObjectInfo> objects;
  for (const auto& [name, point] : selection) {
    if (point && point->is_deletion()) continue;
    const Archive archive(from, name, inventory);
    TRY_ASSIGN(const RestorePlan plan,
               RestorePlanner(archive, point ? Target(point->txid) : Latest{}).plan());
    for (const Object& object : plan.objects)
      objects.push_back({archive.key(object), object.size, object.stored_ms});
    heartbeat.inventory[name] = plan.point.txid.value();
  }
  // The newest objects come first, because compaction removes them within minutes.
  std::ranges::sort(objects, std::greater(), &ObjectInfo::stored_ms);
  TRY_ASSIGN(const auto packs, list_packs(from));
  for (const auto& [pack, bytes] : tree.used_packs())
    if (packs.contains(pack)) objects.push_back({pack.key(), packs.at(pack), tree.origin.time_ms});

  TRY(to.prepare_for_writing());
  TRY(for_each_in_parallel(objects.size(), [&](std::size_t i) { return copy_object(from, to, objects[i]); }));
  if (tree.points != 0) {
    TRY(write_points(to, {.generation = 1}, tree.to_complete_point()));
    heartbeat.inventory[""] = point_number(1, 1);
  }
  return write_heartbeat(to, heartbeat);
}

}  // namespace sluice::backup
