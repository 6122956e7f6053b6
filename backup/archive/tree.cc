#include "backup/archive/tree.h"

#include <algorithm>
#include <set>

#include "backup/archive/archive.h"
#include "base/check.h"
#include "base/parallel.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::uint32_t kPointMagic = 0x534c5431;  // "SLT1"
constexpr std::size_t kPointHeaderBytes = 48;
constexpr std::size_t kExtentBytes = 40;
constexpr std::size_t kPointsPerRound = 64;

const std::string kPointDirectory = kTreeDirectory + "points/";
const std::string kPackDirectory = kTreeDirectory + "packs/";

struct Point {
  TreeOrigin origin;
  storage::ManifestUpdate update;
  std::map<std::string, Extents> extents;  ///< by path; see is_unchanged()
  ChangeTimes times{};
};

/// In a point, such an extent stands for the same range of the file that had the path before.
bool is_unchanged(const Extent& extent) {
  return extent.pack == PackId();
}

const Extents* extents_at(const Tree& tree, const std::string& path) {
  const auto entry = tree.entries.find(path);
  const auto content =
      entry != tree.entries.end() ? tree.contents.find(entry->second.file.digest) : tree.contents.end();
  return content != tree.contents.end() ? &content->second : nullptr;
}

/// Replaces each run of `extents` that `former` has too by one that is_unchanged().
Extents without_unchanged(const Extents& extents, const Extents& former) {
  Extents listed;
  for (const Extent& extent : extents) {
    if (slice(former, extent.range()) != Extents{extent}) {
      listed.push_back(extent);
    } else if (!listed.empty() && is_unchanged(listed.back()) &&
               slice(former, {listed.back().range().end, extent.position}).empty()) {
      listed.back().length = extent.range().end - listed.back().position;
    } else {
      listed.push_back({extent.position, extent.length});
    }
  }
  return listed;
}

/// Call before `tree` gets the entries of `point`.
void add_contents(const Point& point, Tree& tree) {
  Contents added;
  for (const auto& [path, listed] : point.extents) {
    const Extents* const former = extents_at(tree, path);
    Extents extents;
    for (const Extent& extent : listed)
      for (const Extent& part :
           is_unchanged(extent) && former != nullptr ? slice(*former, extent.range()) : Extents{extent})
        extents.push_back(part);
    added[point.update.entries.at(path).file.digest] = std::move(extents);
  }
  for (auto& [digest, extents] : added) tree.contents[digest] = std::move(extents);
}

std::string point_key(std::uint64_t generation, std::uint64_t index) {
  return generation_directory(generation) + to_hex(index);
}

Error bad_point(const ObjectStore& store, const std::string& key) {
  return make_error(Errc::corrupt, store.url() + "/" + key + " is missing or corrupt");
}

void append_u64(Bytes& out, std::uint64_t value) {
  out.resize(out.size() + 8);
  store_be<std::uint64_t>(out.data() + out.size() - 8, value);
}

bool has_valid_crc(ByteView bytes) {
  return bytes.size() >= 8 &&
         load_be<std::uint64_t>(bytes.last(8).data()) == ltx::crc64(bytes.first(bytes.size() - 8));
}

std::optional<TreeOrigin> decode_origin(ByteView bytes) {
  if (bytes.size() < kPointHeaderBytes || !has_valid_crc(bytes.first(kPointHeaderBytes)) ||
      load_be<std::uint32_t>(bytes.data()) != kPointMagic)
    return std::nullopt;
  const auto u64 = [bytes](std::size_t offset) { return load_be<std::uint64_t>(bytes.data() + offset); };
  return TreeOrigin{static_cast<std::int64_t>(u64(8)), u64(16), Epoch(u64(24)),
                    load_be<std::uint32_t>(bytes.data() + 4), u64(32)};
}

// The update is followed by the count and the extents of each file that is not empty, and then by any times,
// in the order of its entries.
std::optional<Point> decode_point(ByteView bytes) {
  const auto origin = decode_origin(bytes);
  if (!origin || bytes.size() < kPointHeaderBytes + 8 || !has_valid_crc(bytes)) return std::nullopt;
  ByteView rest = bytes.subspan(kPointHeaderBytes, bytes.size() - kPointHeaderBytes - 8);
  auto update = storage::decode_manifest_update(rest);
  if (update.has_error() || !update->moves.empty()) return std::nullopt;
  Point point{*origin, std::move(*update), {}};
  for (const auto& [path, entry] : point.update.entries) {
    if (entry.file.size == 0) continue;
    if (rest.size() < 8) return std::nullopt;
    std::uint64_t left = load_be<std::uint64_t>(rest.data());
    Extents& extents = point.extents[path];
    for (rest = rest.subspan(8); left != 0; --left, rest = rest.subspan(kExtentBytes)) {
      if (rest.size() < kExtentBytes) return std::nullopt;
      const auto u64 = [rest](std::size_t offset) { return load_be<std::uint64_t>(rest.data() + offset); };
      const Extent extent{u64(0), u64(8), {u64(16), u64(24)}, u64(32)};
      const std::uint64_t free_from = extents.empty() ? 0 : extents.back().range().end;
      if (extent.position < free_from || extent.position >= entry.file.size || extent.length == 0 ||
          extent.length > entry.file.size - extent.position || extent.offset > INT64_MAX)
        return std::nullopt;
      extents.push_back(extent);
    }
  }
  if (rest.empty()) return point;
  if (rest.size() != 8 * point.update.entries.size()) return std::nullopt;
  for (const auto& [path, entry] : point.update.entries) {
    point.times[path] = static_cast<std::int64_t>(load_be<std::uint64_t>(rest.data()));
    rest = rest.subspan(8);
  }
  return point;
}

Result<TreeOrigin> read_origin(ObjectStore& store, const std::string& key) {
  std::array<std::byte, kPointHeaderBytes> header{};
  const Result<void> read = store.read(key, 0, header);
  if (read.has_error() && !is_object_damage(read.error())) return read.error();
  const auto origin = read.has_value() ? decode_origin(header) : std::nullopt;
  return origin ? Result<TreeOrigin>(*origin) : bad_point(store, key);
}

Result<Point> read_point(ObjectStore& store, const ObjectInfo& object) {
  if (object.size > 4 * storage::kMaxManifestBytes) return bad_point(store, object.key);
  Bytes bytes(object.size);
  for (std::size_t at = 0; at < bytes.size(); at += ObjectStore::kMaxReadBytes) {
    const Result<void> read = store.read(
        object.key, at, ByteSpan(bytes).subspan(at, std::min(bytes.size() - at, ObjectStore::kMaxReadBytes)));
    if (read.has_error()) return is_object_damage(read.error()) ? bad_point(store, object.key) : read.error();
  }
  auto point = decode_point(bytes);
  return point ? Result<Point>(std::move(*point)) : bad_point(store, object.key);
}

/// The points of a generation by index. A missing one has size 0.
Result<std::vector<ObjectInfo>> list_points(ObjectStore& store, std::uint64_t generation) {
  constexpr std::uint64_t kMaxIndex = 1'000'000;
  TRY_ASSIGN(const auto objects, store.list(generation_directory(generation), ""));
  std::vector<ObjectInfo> points;
  for (const ObjectInfo& object : objects) {
    const auto index =
        parse_hex(std::string_view(object.key).substr(generation_directory(generation).size()));
    if (!index || *index > kMaxIndex) continue;
    while (points.size() <= *index) points.push_back({point_key(generation, points.size())});
    points[*index] = object;
  }
  return points;
}

/// Continues `tree` with the points of `generation` up to `time_ms`, or with at most `limit` points. Returns
/// true if it has run out of points before it found a later change.
Result<bool> read_generation(ObjectStore& store, std::uint64_t generation, std::int64_t time_ms,
                             std::size_t limit, Tree& tree) {
  TRY_ASSIGN(auto points, list_points(store, generation));
  points.resize(std::clamp<std::size_t>(points.size(), 1, limit), {point_key(generation, 0)});
  const bool is_replaced = !tree.last_read.key.empty() && std::ranges::count(points, tree.last_read) == 0;
  const bool has_empty_point = std::ranges::count(points, 0u, &ObjectInfo::size) != 0;
  const bool is_past_target = tree.origin.time_ms > time_ms || tree.points > points.size();
  const bool can_continue = tree.generation == generation && !tree.lacks_later_changes && !is_past_target;
  if (!can_continue || is_replaced || has_empty_point) tree = {generation};
  tree.damage.reset();
  while (tree.points < points.size()) {
    std::vector<Result<Point>> round(std::min<std::size_t>(kPointsPerRound, points.size() - tree.points),
                                     Point());
    TRY(for_each_in_parallel(round.size(), [&](std::size_t i) -> Result<void> {
      round[i] = read_point(store, points[tree.points + i]);
      return round[i].has_error() && round[i].error().code != Errc::corrupt ? round[i].error()
                                                                            : Result<void>();
    }));
    for (Result<Point>& point : round) {
      if (point.has_error()) tree.damage = point.error();
      if (point.has_error() || point->origin.time_ms > time_ms) return false;
      tree.last_read = points[tree.points];
      add_contents(*point, tree);
      tree.apply(point->origin, point->update, point->times, time_ms);
      if (tree.lacks_later_changes) return false;
    }
  }
  return true;
}

/// `tree` has all remaining points of its generation. Returns an error if there were more. The `next`
/// generation shows that, because it begins with the state of the last one. Without it, `inventory` does.
std::optional<Error> find_lost_end(const ObjectStore& store, const Tree& tree, const Tree& next,
                                   const Inventory& inventory) {
  if (next.generation > tree.generation + 1) return bad_point(store, point_key(tree.generation + 1, 0));
  if (next.generation != 0) {
    if (next.origin.cluster != tree.origin.cluster || next.origin.sequence <= tree.origin.sequence)
      return std::nullopt;
    return bad_point(store, point_key(tree.generation, tree.points));
  }
  const auto recorded = inventory.find("");
  if (recorded == inventory.end() || (tree.points != 0 && tree.identity().value() >= recorded->second))
    return std::nullopt;
  return vanished_error(store.url() + "/" + kTreeDirectory, recorded->second);
}

}  // namespace

std::string PackId::key() const {
  return kPackDirectory + to_hex(generation) + "-" + to_hex(random);
}

Extents slice(const Extents& extents, storage::ByteRange range) {
  Extents parts;
  auto it = std::ranges::upper_bound(extents, range.begin, {},
                                     [](const Extent& extent) { return extent.range().end; });
  for (; !range.empty() && it != extents.end() && it->position < range.end; ++it) {
    const storage::ByteRange part = it->range().within(range);
    parts.push_back({part.begin, part.size(), it->pack, it->offset + (part.begin - it->position)});
  }
  return parts;
}

void Tree::apply(const TreeOrigin& writer, const storage::ManifestUpdate& update, const ChangeTimes& times,
                 std::int64_t time_ms) {
  if (points++ == 0) began_ms = writer.time_ms;
  origin = writer;
  if (update.complete) entries.clear();
  for (const auto& [path, entry] : update.entries) {
    const auto time = times.find(path);
    const std::int64_t changed_ms = time != times.end() ? time->second : writer.time_ms;
    if (changed_ms > time_ms) {
      lacks_later_changes = true;
      continue;
    }
    origin.time_ms = std::max(origin.time_ms, changed_ms);
    if (entry.type == storage::EntryType::absent) {
      entries.erase(path);
    } else {
      entries.insert_or_assign(path, entry).first->second.content.reset();
    }
  }
  // Each version of a file that is overwritten in many places has a long list.
  constexpr std::size_t kPointsPerCollection = 16;
  constexpr std::size_t kManyExtents = 16;
  if (points % kPointsPerCollection != 0) return;
  std::set<storage::Digest> unused;
  for (const auto& [digest, extents] : contents)
    if (extents.size() >= kManyExtents) unused.insert(digest);
  for (auto it = entries.begin(); it != entries.end() && !unused.empty(); ++it)
    unused.erase(it->second.file.digest);
  for (const storage::Digest& digest : unused) contents.erase(digest);
}

std::string generation_directory(std::uint64_t generation) {
  return kPointDirectory + to_hex(generation) + "/";
}

Result<std::vector<std::uint64_t>> list_generations(ObjectStore& store) {
  const auto names = store.list_directories(kPointDirectory);
  if (names.has_error() && names.error().code != Errc::not_found) return names.error();
  std::vector<std::uint64_t> generations;
  for (const std::string& name : value_or(names, {}))
    if (const auto number = parse_hex(name); number && *number != 0) generations.push_back(*number);
  std::ranges::sort(generations);
  return generations;
}

Result<TreeOrigin> read_first_origin(ObjectStore& store, std::uint64_t generation) {
  return read_origin(store, point_key(generation, 0));
}

Result<std::optional<TreeOrigin>> read_latest_origin(ObjectStore& store) {
  TRY_ASSIGN(const auto generations, list_generations(store));
  TRY_ASSIGN(const auto points,
             generations.empty() ? std::vector<ObjectInfo>() : list_points(store, generations.back()));
  if (points.empty()) return std::optional<TreeOrigin>();
  TRY_ASSIGN(const TreeOrigin origin, read_origin(store, points.back().key));
  return std::optional(origin);
}

Result<std::map<PackId, std::uint64_t>> list_packs(ObjectStore& store) {
  TRY_ASSIGN(const auto objects, store.list(kPackDirectory, ""));
  std::map<PackId, std::uint64_t> packs;
  for (const ObjectInfo& object : objects) {
    const std::string_view name = std::string_view(object.key).substr(kPackDirectory.size());
    const auto generation = parse_hex(name.substr(0, 16));
    const auto random = name.size() == 33 ? parse_hex(name.substr(17)) : std::nullopt;
    if (generation && random) packs[{*generation, *random}] = object.size;
  }
  return packs;
}

Result<void> read_tree(ObjectStore& store, std::int64_t time_ms, Tree& tree, const Inventory& inventory) {
  TRY_ASSIGN(std::vector<std::uint64_t> generations, list_generations(store));
  const bool has_expired = !generations.empty() && generations.front() != 1;
  Tree next;  // only the generation and origin of the first point after `time_ms` that begins a generation
  // From the end, because a generation can begin earlier than its predecessor if the clock was set back.
  for (; time_ms != kLatestTree && !generations.empty(); generations.pop_back()) {
    const auto origin = read_first_origin(store, generations.back());
    if (origin.has_error() && origin.error().code != Errc::corrupt) return origin.error();
    if (origin.has_error() || origin->time_ms <= time_ms) break;
    next = {.generation = generations.back(), .origin = *origin};
  }
  if (generations.empty() && has_expired)
    return make_error(Errc::position, "the files of that time have expired, or were lost from the backup");
  std::optional<Error> damage;
  bool is_at_end = next.generation == 0;
  for (; !generations.empty(); generations.pop_back()) {
    TRY_ASSIGN(is_at_end, read_generation(store, generations.back(), time_ms, SIZE_MAX, tree));
    if (!damage) damage = tree.damage;
    if (tree.points != 0) break;
  }
  if (generations.empty()) tree = {};
  if (is_at_end && !damage) damage = find_lost_end(store, tree, next, inventory);
  if (generations.empty() && !damage && time_ms == kLatestTree) {
    const auto packs = list_packs(store);
    if (packs.has_error() && packs.error().code != Errc::not_found) return packs.error();
    if (packs.has_value() && !packs->empty()) damage = bad_point(store, kPointDirectory);
  }
  tree.damage = damage;
  return {};
}

Result<Tree> read_first_point(ObjectStore& store, std::uint64_t generation) {
  Tree tree;
  TRY(read_generation(store, generation, kLatestTree, 1, tree));
  return tree.damage ? Result<Tree>(*tree.damage) : std::move(tree);
}

Result<void> write_point(ObjectStore& store, std::uint64_t generation, std::uint64_t index,
                         const TreeOrigin& origin, const storage::ManifestUpdate& update, const Tree& before,
                         const ChangeTimes& times) {
  Bytes out;
  for (const std::uint64_t number :
       {std::uint64_t{kPointMagic} << 32 | origin.epoch_id, static_cast<std::uint64_t>(origin.time_ms),
        origin.cluster, origin.epoch.value(), origin.sequence})
    append_u64(out, number);
  append_u64(out, ltx::crc64(out));
  const Bytes encoded = storage::encode_manifest_update(update);
  out.insert(out.end(), encoded.begin(), encoded.end());
  for (const auto& [path, entry] : update.entries) {
    if (entry.file.size == 0) continue;
    // Content that was uploaded again lists all its extents, because readers know only the old ones.
    const Extents* const former = update.complete ? nullptr : extents_at(before, path);
    const Extents& all = before.contents.at(entry.file.digest);
    const Extents listed = former != nullptr && former != &all ? without_unchanged(all, *former) : all;
    append_u64(out, listed.size());
    for (const Extent& extent : listed)
      for (const std::uint64_t number :
           {extent.position, extent.length, extent.pack.generation, extent.pack.random, extent.offset})
        append_u64(out, number);
  }
  CHECK(times.empty() || times.size() == update.entries.size());
  for (const auto& [path, time_ms] : times) append_u64(out, static_cast<std::uint64_t>(time_ms));
  append_u64(out, ltx::crc64(out));
  return store.put(point_key(generation, index), out, origin.time_ms, IfExists::fail);
}

}  // namespace sluice::backup
