#include "backup/maintenance/tree_maintainer.h"

#include <algorithm>

#include "backup/archive/archive.h"
#include "backup/archive/pack_reader.h"
#include "backup/maintenance/erasure.h"
#include "backup/upload/pack_writer.h"
#include "base/check.h"
#include "base/parallel.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

using Kind = PointObject::Kind;

/// The latest objects with fewer points than one of these numbers are merged once they have that many
/// together. With a snapshot every 4,096 points, a reader thus needs fewer than 40 objects.
constexpr std::array<std::uint64_t, 3> kMergedPoints{1024, 128, TreeMaintainer::kPointsPerMerge};
constexpr std::uint64_t kPointsPerSnapshot = 4096;
constexpr std::uint64_t kMinBytesPerSnapshot = 4u << 20;
constexpr std::uint64_t kMaxMergedBytes = 64u << 20;
/// A snapshot joins the packs of which it uses less than this, once there are many.
constexpr std::uint64_t kSmallPackBytes = 4u << 20;
constexpr std::ptrdiff_t kManySmallPacks = 16;

std::uint64_t total_bytes(std::span<const PointObject> objects) {
  std::uint64_t bytes = 0;
  for (const PointObject& object : objects) bytes += object.info.size;
  return bytes;
}

/// The last of `objects` if they are due for a merge.
std::span<const PointObject> due_for_merge(std::span<const PointObject> objects) {
  for (const std::uint64_t wanted : kMergedPoints) {
    std::size_t first = objects.size();
    while (first != 0 && objects[first - 1].last - objects[first - 1].first + 1 < wanted) --first;
    if (first != objects.size() && objects.back().last - objects[first].first + 1 >= wanted)
      return objects.subspan(first);
  }
  return {};
}

/// Returns the changes from `previous` to `state`, without their contents, and applies them to `previous`.
Point difference(Tree& previous, const Tree& state) {
  Point point{.origin = state.origin, .identity = state.identity().value()};
  const auto compare = [](auto& before, const auto& after, auto& changes) {
    std::erase_if(before, [&](const auto& one) {
      return !after.contains(one.first) && changes.try_emplace(one.first).second;
    });
    for (const auto& [path, value] : after)
      if (const auto [own, is_new] = before.try_emplace(path); is_new || own->second != value)
        changes[path] = own->second = value;
  };
  compare(previous.entries, state.entries, point.update.entries);
  compare(previous.modifications, state.modifications, point.modifications);
  return point;
}

}  // namespace

Result<bool> TreeMaintainer::is_own(const PointObjects& listed) {
  if (listed.empty()) return false;
  TRY_ASSIGN(const TreeOrigin origin, read_origin(remote_, listed.back()));
  return origin.cluster == cluster_;
}

// ---- Compaction ----

Result<void> TreeMaintainer::compact(std::uint64_t generation) {
  const Result<void> done = do_due_work(generation);
  if (done.has_value() || done.error().code != Errc::corrupt) return done;
  Tree tree;  // an object may be missing only because another node has merged it
  TRY(read_tree(remote_, kLatestTree, tree));
  return tree.damage ? Result<void>(*tree.damage) : Result<void>();
}

Result<void> TreeMaintainer::do_due_work(std::uint64_t generation) {
  const std::uint64_t from = beginning_.generation == generation ? beginning_.last : 0;
  TRY_ASSIGN(const PointObjects listed, list_points(remote_, generation, from));
  const auto beginning = std::find_if(listed.rbegin(), listed.rend(), std::mem_fn(&PointObject::is_complete));
  beginning_ = beginning != listed.rend() ? *beginning : PointObject();
  const PointObjects changes = plan_points(listed, beginning_.last + 1);
  if (beginning == listed.rend() || changes.empty()) return {};
  const bool needs_snapshot = is_snapshot_due(beginning_, changes);
  const auto due = due_for_merge(changes);
  if (!needs_snapshot && due.empty()) return {};
  TRY_ASSIGN(const bool is_own_backup, is_own(listed));
  if (!is_own_backup) return {};
  if (!needs_snapshot) return merge(due);
  // Nothing merges the points before a snapshot later, so this includes those that have arrived meanwhile.
  TRY_ASSIGN(const std::uint64_t last, write_snapshot());
  TRY_ASSIGN(PointObjects covered, list_points(remote_, generation, beginning_.last));
  std::erase_if(covered, [last](const PointObject& object) { return object.last >= last; });
  return merge(plan_points(covered, beginning_.last + 1));
}

Result<void> TreeMaintainer::merge(std::span<const PointObject> run) {
  while (total_bytes(run) > kMaxMergedBytes) run = run.first(run.size() / 2);
  if (run.size() < 2) return {};
  TRY_ASSIGN(const Points merged, read_all(run));
  const PointObject object{run.front().generation, run.front().first, run.back().last, Kind::merged};
  const Result<void> written = write_points(remote_, object, merged);
  if (written.has_error() && written.error().code != Errc::exists) return written;
  std::vector<std::string> keys;
  for (const PointObject& input : run)
    if (input.kind == Kind::merged || !merged.points[input.first - object.first].is_pinned)
      keys.push_back(input.key());
  CHECK(std::ranges::count(keys, object.key()) == 0);
  return find_needs_().retention_ms == 0 ? Result<void>() : remote_.remove(keys);
}

// A snapshot waits until the changes are as large as its predecessor, so that a large tree is not written
// again and again. Point 0 counts as a change, because it can have embedded packs.
bool TreeMaintainer::is_snapshot_due(const PointObject& beginning, const PointObjects& changes) const {
  const std::uint64_t snapshot_bytes = beginning.kind == Kind::snapshot ? beginning.info.size : 0;
  const std::uint64_t changed_bytes = total_bytes(changes) + beginning.info.size - snapshot_bytes;
  if (changed_bytes >= std::max(snapshot_bytes, kMinBytesPerSnapshot)) return true;
  if (changes.back().last - beginning.last >= kPointsPerSnapshot) return true;
  // Only a later snapshot lets objects expire.
  const Needs needs = find_needs_();
  const std::int64_t interval_ms =
      std::min(policy_.snapshot_interval_ms, needs.retention_ms == 0 ? INT64_MAX : needs.retention_ms);
  const std::int64_t age_ms = clock_.wall_ms() - beginning.info.stored_ms;
  // As for a database, both the calendar and the progress must have advanced.
  return (age_ms >= interval_ms || age_ms < -Policy::kDay) &&
         needs.age_ms(point_number(beginning.generation, beginning.last + 1)) >= interval_ms;
}

Result<Points> TreeMaintainer::read_all(std::span<const PointObject> run) {
  std::vector<Points> parts(run.size());
  TRY(for_each_in_parallel(run.size(), [&](std::size_t i) -> Result<void> {
    TRY_ASSIGN(parts[i], read_points(remote_, run[i]));
    return {};
  }));
  Points all;
  for (std::size_t i = 0; i < run.size(); ++i) {
    // Two nodes that have merged at the same time can leave objects that overlap.
    for (std::uint64_t index = run.front().first + all.points.size(); index <= run[i].last; ++index)
      all.points.push_back(std::move(parts[i].points[index - run[i].first]));
    all.packs.merge(parts[i].packs);
  }
  return all;
}

/// Returns the index of the last point that it includes.
Result<std::uint64_t> TreeMaintainer::write_snapshot() {
  Tree tree;
  TRY(read_tree(remote_, kLatestTree, tree));
  if (tree.damage) return *tree.damage;
  if (tree.points <= tree.first_read.last + 1) return tree.first_read.last;  // another node has written it
  TRY(repack(tree, tree.identity().value(), 0.5));
  const PointObject snapshot{tree.generation, tree.first_read.last + 1, tree.points - 1, Kind::snapshot};
  const Result<void> written = write_points(remote_, snapshot, std::move(tree).to_complete_point());
  if (written.has_error() && written.error().code != Errc::exists) return written.error();
  return snapshot.last;
}

// Copies the bytes into new packs that are embedded, that keep a mostly unused pack alive, or whose small
// packs would each cost a restore a request. A file with a damaged pack stays as it is, for the verification
// to find. A pack is mostly unused below the share `least_use`. The `fixed` packs stay.
Result<void> TreeMaintainer::repack(Tree& tree, std::uint64_t first_use, double least_use,
                                    const std::map<PackId, std::uint64_t>& fixed) {
  TRY_ASSIGN(const auto sizes, list_packs(remote_));
  const std::map<PackId, std::uint64_t> used = tree.used_packs();
  const auto is_small = [&](const auto& pack) {
    return pack.second < kSmallPackBytes && sizes.contains(pack.first) && !fixed.contains(pack.first);
  };
  const bool joins_small_packs = std::ranges::count_if(used, is_small) >= kManySmallPacks;
  const auto moves = [&](const Extent& extent) {
    const auto size = sizes.find(extent.pack);
    if (size == sizes.end()) return tree.embedded.contains(extent.pack);
    const auto& pack = *used.find(extent.pack);
    if (fixed.contains(extent.pack)) return false;
    const bool is_mostly_unused = static_cast<double>(pack.second + sizeof(std::uint64_t)) <
                                  least_use * static_cast<double>(size->second);
    return is_mostly_unused || (joins_small_packs && is_small(pack));
  };
  Tree moving{.embedded = tree.embedded};
  std::vector<storage::FileVersion> files;
  for (const auto& [digest, extents] : tree.contents) {
    if (std::ranges::none_of(extents, moves)) continue;
    std::ranges::copy_if(extents, std::back_inserter(moving.contents[digest]), moves);
    files.push_back({.size = storage::kEndOfFile, .digest = digest});
  }
  PackReader reader(remote_, moving);
  PackWriter writer(remote_, first_use, clock_.wall_ms());
  Mutex one_file_at_a_time{"TreeMaintainer.file"};
  TRY(reader.for_each(files, [&](std::size_t i) -> Result<void> {
    MutexLock lock(one_file_at_a_time);
    Extents moved;
    Result<void> written;
    const Result<void> read = reader.read(
        files[i], {0, storage::kEndOfFile},
        [&](std::uint64_t at, ByteView bytes) { return written = writer.write(at, bytes, moved); });
    TRY(written);
    if (read.has_error()) return read.error().code == Errc::corrupt ? Result<void>() : read;
    Extents& extents = tree.contents.at(files[i].digest);
    std::erase_if(extents, moves);
    extents.insert(extents.end(), moved.begin(), moved.end());
    std::ranges::sort(extents, {}, &Extent::position);
    return {};
  }));
  return writer.finish();
}

// ---- Retention ----

Result<bool> TreeMaintainer::expire() {
  const Needs needs = find_needs_();
  if (needs.retention_ms == 0) return false;
  TRY_ASSIGN(const PointObjects listed, list_all_points(remote_));
  Result<bool> has_more = expire_listed(listed, needs);
  if (has_more.has_value() || has_more.error().code != Errc::corrupt) return has_more;
  // An object may be missing only because another node has merged it. The next call then sees its successor.
  TRY_ASSIGN(const PointObjects present, list_all_points(remote_));
  const auto is_present = [&present](const PointObject& object) {
    return std::ranges::contains(present, object);
  };
  return std::ranges::all_of(listed, is_present) ? has_more : true;
}

Result<bool> TreeMaintainer::expire_listed(PointObjects listed, const Needs& needs) {
  TRY_ASSIGN(const bool is_own_backup, is_own(listed));
  if (!is_own_backup) return false;
  TRY_ASSIGN(const auto oldest, find_oldest_needed(listed, needs));
  if (oldest) TRY(remove_before(*oldest, needs, listed));
  return listed.front().generation != listed.back().generation || listed.front().last != listed.back().last;
}

/// The last complete object from before the continuous period on which all later objects build. They then use
/// only its packs and newer ones.
Result<std::optional<PointObject>> TreeMaintainer::find_oldest_needed(const PointObjects& listed,
                                                                      const Needs& needs) {
  std::optional<PointObject> oldest;
  for (const PointObject& object : listed) {
    // Skip a snapshot if a later generation or an overlapping snapshot exists. Those may have been made from
    // an earlier state, and use packs that this snapshot has dropped.
    const auto bypasses = [&object](const PointObject& other) {
      const bool covers =
          other.kind == Kind::snapshot && other.first <= object.last && other.last >= object.last;
      return other.generation > object.generation ||
             (other.generation == object.generation && covers && other != object);
    };
    if (!object.is_complete() || (object.kind == Kind::snapshot && std::ranges::any_of(listed, bypasses)))
      continue;
    if (point_number(object.generation, object.last) >= needs.oldest) break;
    const auto origin = read_origin(remote_, object);
    if (origin.has_error() && origin.error().code == Errc::corrupt) continue;
    TRY(origin);
    oldest = object;
  }
  return oldest;
}

/// Writes the states `versions` into `object`, unless there are none. Returns false if one cannot be read
/// that is not known to be lost.
Result<bool> TreeMaintainer::keep(const std::set<std::uint64_t>& versions, const Needs& needs,
                                  const Tree& latest, std::uint64_t first_use, const PointObject& object) {
  Tree all;
  Points kept;
  std::set<std::uint64_t> unread = versions;
  TRY(visit_tree_versions(remote_, versions, [&](Tree& state) {
    unread.erase(state.identity().value());
    // Bytes that the latest state has too are stored only once, wherever a snapshot has moved them.
    for (const storage::Digest& digest : *state.added) {
      const auto is_embedded = [&latest](const Extent& extent) {
        return latest.embedded.contains(extent.pack);
      };
      const auto shared = latest.contents.find(digest);
      const auto own = state.contents.find(digest);
      if (shared != latest.contents.end() && std::ranges::none_of(shared->second, is_embedded))
        all.contents.insert(*shared);
      else if (own != state.contents.end())
        all.contents.insert(*own);
    }
    all.embedded.insert(state.embedded.begin(), state.embedded.end());
    kept.points.push_back(difference(all, state));
    kept.points.back().update.complete = kept.points.size() == 1;
    return Result<void>();
  }));
  if (!std::ranges::includes(needs.lost, unread)) return false;
  if (kept.points.empty()) return true;
  constexpr double kLeastUse = 0.75;  // the rest of such a pack can be a second copy of files that have moved
  TRY(repack(all, first_use, kLeastUse, latest.used_packs()));
  for (Point& point : kept.points)
    for (const auto& [path, entry] : point.update.entries)
      if (entry.file.size != 0) point.contents[path].extents = all.contents[entry.file.digest];
  for (const auto& [pack, bytes] : all.used_packs())
    if (const auto found = all.embedded.find(pack); found != all.embedded.end()) kept.packs.insert(*found);
  TRY(write_points(remote_, object, kept));
  return true;
}

/// Also removes the expired objects from `listed`.
Result<void> TreeMaintainer::remove_before(const PointObject& oldest, const Needs& needs,
                                           PointObjects& listed) {
  const auto number_of = [](const PointObject& object) {
    return point_number(object.generation, object.last);
  };
  const auto first_kept = std::ranges::lower_bound(listed, number_of(oldest), {}, number_of);
  // The name of the object with the kept states has a count, and a checksum of their versions.
  const std::set versions(needs.points.begin(), needs.points.upper_bound(number_of(oldest)));
  TRY_ASSIGN(PointObjects former, list_points(remote_, 0));
  std::erase_if(former, [](const PointObject& object) { return object.kind != Kind::kept; });
  const PointObject next{0, ltx::crc64(as_bytes(fmt::format("{}", fmt::join(versions, " ")))),
                         former.empty() ? 1 : former.back().last + 1, Kind::kept};
  const bool is_kept = !former.empty() && former.back().first == next.first;
  if (first_kept == listed.begin() && (is_kept ? former.size() == 1 : former.empty() && versions.empty()))
    return {};

  TRY_ASSIGN(auto packs, list_packs(remote_));
  std::erase_if(packs, [&](const auto& pack) { return pack.first.first_use() >= number_of(oldest); });
  PackUse used;
  {
    TRY_ASSIGN(const Tree then, read_complete_point(remote_, oldest));
    used.add(then.contents);
  }
  {
    // The latest state needs no further pack, unless version 0.1 has continued the generation after a
    // snapshot.
    Tree latest;
    TRY(read_tree(remote_, kLatestTree, latest));
    latest.entries.clear();
    used.add(latest.contents);
    TRY_ASSIGN(const bool has_all,
               is_kept ? Result<bool>(true) : keep(versions, needs, latest, number_of(oldest), next));
    if (!has_all) return {};  // only the verification gives a point up
  }
  const std::string kept_key = is_kept ? former.back().key() : next.key();
  TRY_ASSIGN(const PointObjects present, list_points(remote_, 0));
  const auto object = std::ranges::find(present, kept_key, &PointObject::key);
  if (object == present.end() && !std::ranges::includes(needs.lost, versions)) return {};
  TRY_ASSIGN(const Points kept, object != present.end() ? read_points(remote_, *object) : Points());
  for (const Point& point : kept.points)
    for (const auto& [path, content] : point.contents) used.add(content.extents);
  // This can take long, so it comes while the old points still have all their packs.
  std::set<std::uint64_t> intact;
  std::ranges::set_difference(needs.points, needs.lost, std::inserter(intact, intact.end()));
  const Result<void> erased = erase_unused_bytes(remote_, packs, used, intact, clock_.wall_ms());
  if (erased.has_error() && erased.error().code != Errc::no_space)
    return erased;  // a full store needs the rest

  // The packs go before the points, because only an expired point makes this function look for them again.
  std::vector<std::string> keys;
  for (const auto& [pack, size] : packs)
    if (!used.contains(pack)) keys.push_back(pack.key());
  TRY(remote_.remove(std::exchange(keys, {})));
  for (auto expired = listed.begin(); expired != first_kept; ++expired) keys.push_back(expired->key());
  for (const PointObject& replaced : former)
    if (replaced.key() != kept_key) keys.push_back(replaced.key());
  listed.erase(listed.begin(), first_kept);
  return remote_.remove(keys);
}

}  // namespace sluice::backup
