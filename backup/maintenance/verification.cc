#include "backup/maintenance/verification.h"

#include <algorithm>

#include "backup/archive/archive.h"
#include "backup/archive/heartbeat.h"
#include "backup/archive/pack_reader.h"
#include "backup/store/prefix_store.h"
#include "base/clock.h"
#include "base/mutex.h"
#include "base/parallel.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kReadBytes = 2u << 20;

/// The outcome for one name.
struct Checked {
  std::set<std::uint64_t> lost{};
  Error cause = make_error(Errc::corrupt, "");
  std::set<std::string> damaged{};
  std::uint64_t bytes = 0;
};

Error verification_cancelled() {
  return make_error(Errc::cancelled, "the verification was cancelled");
}

Result<void> read_object(const Archive& archive, const Object& object, const Reading& reading) {
  ltx::Decoder decoder(archive.source(object), object.size, ltx::Dialect::backup, kReadBytes);
  TRY(decoder.begin());
  while (!reading.cancelled()) {
    TRY_ASSIGN(const ltx::Decoder::Page* const page, decoder.next());
    if (page == nullptr) return {};
  }
  return verification_cancelled();
}

Result<void> read_pack(ObjectStore& store, const ObjectInfo& pack, const Reading& reading) {
  std::array<std::byte, sizeof(std::uint64_t)> recorded{};
  if (pack.size < recorded.size()) return make_error(Errc::corrupt, "it is truncated");
  const std::uint64_t end = pack.size - recorded.size();
  std::uint64_t crc = 0;
  Bytes buffer;
  for (std::uint64_t at = 0; at < end; at += kReadBytes) {
    if (reading.cancelled()) return verification_cancelled();
    buffer.resize(std::min<std::uint64_t>(kReadBytes, end - at));
    TRY(store.read(pack.key, at, buffer));
    crc = ltx::crc64(buffer, crc);
  }
  TRY(store.read(pack.key, end, recorded));
  return load_be<std::uint64_t>(recorded.data()) == crc ? Result<void>()
                                                        : make_error(Errc::corrupt, "its CRC is wrong");
}

/// Calls `read` with the index of each object that is due, or was damaged before. Returns the keys of the
/// corrupt and the missing ones. The maintenance may just have removed an object; see check_history().
Result<std::set<std::string>> find_corrupt(const std::vector<ObjectInfo>& objects, const History& history,
                                           const Reading& reading,
                                           FunctionRef<Result<void>(std::size_t)> read) {
  Mutex mutex{"find_corrupt"};
  std::set<std::string> corrupt;
  TRY(for_each_in_parallel(objects.size(), [&](std::size_t i) -> Result<void> {
    const ObjectInfo& object = objects[i];
    if (!reading.includes(object.key, object.stored_ms) && !history.damaged_objects.contains(object.key))
      return {};
    const Result<void> done = read(i);
    if (done.has_value() || !is_object_damage(done.error())) return done;
    MutexLock lock(mutex);
    corrupt.insert(object.key);
    return {};
  }));
  return corrupt;
}

Result<Checked> check_database(ObjectStore& store, const History& history, const std::string& name,
                               const Reading& reading) {
  const Archive archive(store, name);
  TRY_ASSIGN(Catalog catalog, archive.list());
  const std::vector<Object> objects(catalog.objects().begin(), catalog.objects().end());
  Checked checked{history.needs(name).points};
  std::vector<ObjectInfo> infos;
  for (const Object& object : objects)
    checked.bytes += infos.emplace_back(ObjectInfo{archive.key(object), object.size, object.stored_ms}).size;
  TRY_ASSIGN(checked.damaged, find_corrupt(infos, history, reading, [&](std::size_t i) {
               return read_object(archive, objects[i], reading);
             }));
  checked.cause.message = archive.url() + " lacks objects";
  for (const Object& object : objects) {
    if (!checked.damaged.contains(archive.key(object))) continue;
    catalog.remove(object);
    checked.cause.message = archive.url(object) + " is corrupt or unreadable";
  }
  for (const Object& object : catalog.restorable_points()) checked.lost.erase(object.max.value());
  return checked;
}

Result<Checked> check_files(ObjectStore& store, const History& history, const Reading& reading) {
  TRY_ASSIGN(const auto listed, store.list(kTreeDirectory, ""));
  Checked checked{history.needs("").points};
  checked.cause.message = store.url() + "/" + kTreeDirectory + "points/ lacks objects, or has corrupt ones";
  std::map<PackId, std::uint64_t> sizes;
  std::vector<ObjectInfo> packs;
  for (const ObjectInfo& object : listed) {
    checked.bytes += object.size;
    const std::optional<PackId> pack = PackId::from_key(object.key);
    if (pack) sizes[*pack] = object.size;
    if (pack && pack->has_crc()) packs.push_back(object);
  }
  TRY_ASSIGN(checked.damaged, find_corrupt(packs, history, reading, [&](std::size_t i) {
               return read_pack(store, packs[i], reading);
             }));
  for (const std::string& key : checked.damaged) sizes.erase(*PackId::from_key(key));

  std::set<storage::Digest> lacking;
  TRY(visit_tree_versions(store, std::set(checked.lost), [&](const Tree& tree) {
    const auto is_lost = [&](const Extent& extent) {
      return !tree.embedded.contains(extent.pack) && sizes[extent.pack] < extent.offset + extent.length;
    };
    for (const storage::Digest& digest : *tree.added) {
      lacking.erase(digest);
      const auto content = tree.contents.find(digest);
      if (content == tree.contents.end()) continue;
      const auto lost = std::ranges::find_if(content->second, is_lost);
      if (lost == content->second.end()) continue;
      lacking.insert(digest);
      checked.cause.message = store.url() + "/" + lost->pack.key() + " is missing or corrupt";
    }
    std::erase_if(lacking,
                  [&tree](const storage::Digest& digest) { return !tree.contents.contains(digest); });
    if (lacking.empty()) checked.lost.erase(tree.identity().value());
    return reading.cancelled() ? verification_cancelled() : Result<void>();
  }));
  return checked;
}

Result<Checked> check_one(ObjectStore& store, const History& history, const std::string& name,
                          const Reading& reading) {
  return name.empty() ? check_files(store, history, reading) : check_database(store, history, name, reading);
}

}  // namespace

bool Reading::includes(const std::string& key, std::int64_t stored_ms) const {
  return !done.contains(key) &&
         (stored_ms >= stored_since_ms || ltx::hash64(as_bytes(key)) % kRotation == turn % kRotation);
}

// The maintenance goes on meanwhile, so a version is lost only if a second listing and the newest list agree.
Result<Findings> check_history(ObjectStore& store, FunctionRef<Result<History>()> current,
                               const std::optional<std::string>& name, const Reading& reading) {
  TRY_ASSIGN(const History history, current());
  Findings findings;
  for (const auto& [one, track] : history.tracks) {
    if (name && one != *name) continue;
    TRY_ASSIGN(Checked checked, check_one(store, history, one, reading));
    findings.stored_bytes += checked.bytes;
    findings.damaged_objects.insert(checked.damaged.begin(), checked.damaged.end());
    if (checked.lost.empty()) continue;
    TRY_ASSIGN(History newest, current());
    newest.damaged_objects = checked.damaged;
    TRY_ASSIGN(const Checked again,
               check_one(store, newest, one, {INT64_MAX, reading.turn, reading.done, reading.cancelled}));
    std::erase_if(checked.lost, [&again](std::uint64_t version) { return !again.lost.contains(version); });
    if (!checked.lost.empty()) findings.lost.try_emplace(one, std::move(checked.lost), again.cause);
  }
  return findings;
}

std::vector<RestorePoint> mark_lost_points(History& history, const Findings& findings,
                                           const std::optional<std::string>& name) {
  std::vector<RestorePoint> newly_lost = history.points;
  std::erase_if(newly_lost, [&history](const RestorePoint& point) { return history.is_lost(point); });
  for (auto& [one, track] : history.tracks) {
    const auto lost = findings.lost.find(one);
    for (auto& [point, version] : track)
      if (version.has_content() && (!name || one == *name))
        version.state = lost != findings.lost.end() && lost->second.first.contains(version.id)
                            ? Version::State::lost
                            : Version::State::present;
  }
  if (!name) history.damaged_objects.clear();
  history.damaged_objects.insert(findings.damaged_objects.begin(), findings.damaged_objects.end());
  std::erase_if(newly_lost, [&history](const RestorePoint& point) { return !history.is_lost(point); });
  if (!newly_lost.empty()) history.loss_found_at_ms = std::max<std::int64_t>(history.progress_ms, 1);
  return newly_lost;
}

std::string describe_lost_points(const std::vector<RestorePoint>& points) {
  std::string text = fmt::format("{} restore point(s) from {} to {} are lost", points.size(),
                                 format_utc(points.front().time_ms), format_utc(points.back().time_ms));
  for (const char* separator = ", including "; const RestorePoint& point : points)
    if (!point.name.empty()) text += std::exchange(separator, ", ") + point.name;
  return text;
}

Result<void> check_copied_point(ObjectStore& store, const NamedPoint& point, const Reading& reading) {
  PrefixStore copy(store, named_point_directory(point.name));
  TRY_ASSIGN(const Inventory inventory, read_inventory(copy));
  if (inventory.empty()) return make_error(Errc::corrupt, copy.url() + " lacks its list of contents");
  Versions all;
  for (const auto& [name, end] : inventory) all[name] = {end, Version::State::present};
  History history;
  history.add({}, all);
  TRY_ASSIGN(const Findings findings,
             check_history(copy, [&history] { return Result<History>(history); }, std::nullopt, reading));
  if (!findings.lost.empty()) return findings.lost.begin()->second.second;
  Tree tree;
  TRY(read_tree(copy, kLatestTree, tree));
  const auto reads = [&reading](const PackId& pack) { return reading.includes(pack.key(), 0); };
  TRY_ASSIGN(const auto damaged, find_damaged_files(copy, tree, reads, reading.cancelled));
  return damaged.empty() ? Result<void>() : damaged.begin()->second;
}

}  // namespace sluice::backup
