#include "backup/archive/tree.h"

#include <algorithm>

#include "backup/archive/archive.h"
#include "base/check.h"
#include "base/log.h"
#include "base/parallel.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kObjectsPerRound = 64;
constexpr std::uint64_t kBytesPerRound = 4u << 20;
constexpr int kMaxListings = 10;

Error expired_files() {
  return make_error(Errc::position, "the files of that time have expired, or were lost from the backup");
}

Error missing_point(const ObjectStore& store, std::uint64_t generation, std::uint64_t index) {
  return bad_object(store, {generation, index, index});
}

/// Replaces the extents without a pack by those of the base, which `tree` has.
Extents resolve(const ListedContent& listed, const std::string& path, const Tree& tree) {
  const auto former = tree.entries.find(path);
  const bool uses_same_path = listed.base == storage::Digest{} && former != tree.entries.end();
  const auto base = tree.contents.find(uses_same_path ? former->second.file.digest : listed.base);
  Extents extents;
  for (const Extent& extent : listed.extents) {
    const bool is_unchanged = extent.pack == PackId() && base != tree.contents.end();
    const Extents parts = is_unchanged ? slice(base->second, extent.range()) : Extents{extent};
    extents.insert(extents.end(), parts.begin(), parts.end());
  }
  return extents;
}

/// The complete objects among `listed` from which a read up to `time_ms` can begin.
Result<PointObjects> find_beginnings(ObjectStore& store, PointObjects listed, std::int64_t time_ms) {
  std::erase_if(listed, [](const PointObject& object) { return !object.is_complete(); });
  if (time_ms == kLatestTree || listed.empty()) return listed;
  std::size_t low = listed.front().last == 0 ? 1 : 0;  // read_tree() has compared the time of point 0
  for (std::size_t high = listed.size(); low < high;) {
    const std::size_t middle = low + (high - low) / 2;
    const auto origin = read_origin(store, listed[middle]);
    if (origin.has_error() && origin.error().code != Errc::corrupt) return origin.error();
    if (origin.has_value() && origin->time_ms <= time_ms) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  if (low == 0) return expired_files();
  listed.resize(low);
  return listed;
}

/// True if later points can bring `tree` to `time_ms`. If a newer snapshot exists, the tree stays only if it
/// is already current. Otherwise it begins again from that snapshot, which frees its embedded packs.
bool can_continue(const Tree& tree, const PointObjects& listed, const PointObject& beginning,
                  std::int64_t time_ms) {
  if (tree.lacks_later_changes || tree.origin.time_ms > time_ms) return false;
  const auto last_read = std::ranges::find(listed, tree.last_read.key, &PointObject::key);
  if (last_read != listed.end() && last_read->info != tree.last_read) return false;
  if (std::ranges::count(listed, tree.first_read) == 0) return false;
  const PointObjects plan = plan_points(listed, beginning.last + 1);
  const std::uint64_t reachable = (plan.empty() ? beginning : plan.back()).last + 1;
  return tree.first_read == beginning ? tree.points <= reachable : tree.points == reachable;
}

/// Applies the points of `plan` up to `time_ms`. Returns false if it finds a later change or damage, or if
/// `goes_on` returns false after a point.
Result<bool> apply_objects(ObjectStore& store, const PointObjects& plan, std::int64_t time_ms, Tree& tree,
                           const std::function<Result<bool>()>& goes_on = {}) {
  for (auto next = plan.begin(); next != plan.end();) {
    const auto first = next;
    std::vector<Result<Points>> round;
    for (std::uint64_t bytes = 0; next != plan.end() && round.size() < kObjectsPerRound; ++next) {
      if (std::exchange(bytes, bytes + next->info.size) >= kBytesPerRound) break;
      round.emplace_back(Points());
    }
    TRY(for_each_request(round.size(), [&](std::size_t i) -> Result<void> {
      round[i] = read_points(store, first[static_cast<std::ptrdiff_t>(i)]);
      return round[i].has_error() && round[i].error().code != Errc::corrupt ? round[i].error()
                                                                            : Result<void>();
    }));
    for (auto object = first; Result<Points> & content : round) {
      if (content.has_error()) tree.damage = content.error();
      if (content.has_error()) return false;
      tree.embedded.merge(content->packs);
      while (tree.points <= object->last) {
        Point& point = content->points[tree.points - object->first];
        if (point.origin.time_ms > time_ms) return false;
        tree.last_read = object->info;
        tree.apply(std::move(point), time_ms);
        TRY_ASSIGN(const bool is_wanted, goes_on ? goes_on() : Result<bool>(true));
        if (tree.lacks_later_changes || !is_wanted) return false;
      }
      ++object;
    }
  }
  return true;
}

/// Reads the last intact object among `beginnings`. Without one, the tree has no points, but `damage`.
Result<Tree> read_beginning(ObjectStore& store, std::uint64_t generation, PointObjects beginnings) {
  for (; !beginnings.empty(); beginnings.pop_back()) {
    auto tree = read_complete_point(store, beginnings.back());
    if (tree.has_value() || tree.error().code != Errc::corrupt) return tree;
    if (beginnings.size() == 1) return Tree{.generation = generation, .damage = tree.error()};
    LOG_ERROR("{}; reading the changes that it replaces", tree.error().message);
  }
  return Tree{.generation = generation, .damage = missing_point(store, generation, 0)};
}

/// Continues `tree` with the points of `generation` up to `time_ms`. Returns true if it has run out of points
/// before it found a later change.
Result<bool> read_generation(ObjectStore& store, std::uint64_t generation, std::int64_t time_ms, Tree& tree) {
  const std::uint64_t from =
      tree.generation == generation && time_ms == kLatestTree ? tree.first_read.last : 0;
  TRY_ASSIGN(PointObjects listed, list_points(store, generation, from));
  if (from != 0 && std::ranges::count(listed, tree.first_read) == 0) {
    TRY_ASSIGN(listed, list_points(store, generation));
  }
  TRY_ASSIGN(PointObjects beginnings, find_beginnings(store, listed, time_ms));
  if (beginnings.empty() || !can_continue(tree, listed, beginnings.back(), time_ms)) {
    TRY_ASSIGN(tree, read_beginning(store, generation, beginnings));
  }
  if (tree.points == 0) return false;
  tree.damage.reset();
  TRY_ASSIGN(const bool has_applied_all,
             apply_objects(store, plan_points(listed, tree.points), time_ms, tree));
  if (has_applied_all && tree.points <= listed.back().last)
    tree.damage = missing_point(store, generation, tree.points);
  return has_applied_all && !tree.damage;
}

/// Compaction may replace objects during or after a listing, so only damage that shows twice is real.
Result<bool> read_generation_despite_merges(ObjectStore& store, std::uint64_t generation,
                                            std::int64_t time_ms, Tree& tree) {
  std::string previous;
  for (int listings = 1;; ++listings) {
    TRY_ASSIGN(const bool is_at_end, read_generation(store, generation, time_ms, tree));
    if (!tree.damage || std::exchange(previous, tree.damage->message) == tree.damage->message)
      return is_at_end;
    if (listings == kMaxListings) return make_error(Errc::unavailable, "the list of files keeps changing");
  }
}

/// `tree` has all remaining points of its generation. Returns an error if there were more. The `next`
/// generation shows that, because it begins with the state of the last one. Without it, `inventory` does.
std::optional<Error> find_lost_end(const ObjectStore& store, const Tree& tree, const Tree& next,
                                   const Inventory& inventory) {
  if (next.generation > tree.generation + 1) return missing_point(store, tree.generation + 1, 0);
  if (next.generation != 0) {
    if (next.origin.cluster != tree.origin.cluster || next.origin.sequence <= tree.origin.sequence)
      return std::nullopt;
    return missing_point(store, tree.generation, tree.points);
  }
  const auto recorded = inventory.find("");
  if (recorded == inventory.end() || (tree.points != 0 && tree.identity().value() >= recorded->second))
    return std::nullopt;
  return vanished_error(store.url() + "/" + kTreeDirectory, recorded->second);
}

using Visit = FunctionRef<Result<void>(Tree&)>;

/// Visits `tree` if its version is among those `left`, and removes that.
Result<void> visit_if_wanted(Tree& tree, std::set<std::uint64_t>& left, Visit visit) {
  if (left.erase(tree.identity().value()) == 0) return {};
  if (!tree.added) {
    tree.added.emplace();
    for (const auto& [digest, extents] : tree.contents) tree.added->push_back(digest);
  }
  TRY(visit(tree));
  tree.added.emplace();
  return {};
}

Result<void> visit_kept(ObjectStore& store, std::set<std::uint64_t>& left, std::uint64_t below, Visit visit) {
  TRY_ASSIGN(const PointObjects listed, list_points(store, 0));
  for (auto object = listed.rbegin(); object != listed.rend() && !left.empty() && *left.begin() < below;
       ++object) {
    if (object->kind != PointObject::Kind::kept) continue;
    auto content = read_points(store, *object);
    if (content.has_error() && content.error().code == Errc::corrupt) continue;
    TRY(content);
    Tree tree{.embedded = std::move(content->packs)};
    for (Point& point : content->points) {
      if (left.empty() || point.identity >= below || (point.update.complete && tree.points != 0)) break;
      const std::uint64_t identity = point.identity;
      tree.apply(std::move(point));
      tree.generation = identity >> 32;
      tree.points = identity & UINT32_MAX;
      TRY(visit_if_wanted(tree, left, visit));
    }
  }
  return {};
}

/// Visits the versions `left` from the last beginning before each.
Result<void> visit_continuous(ObjectStore& store, const PointObjects& all, std::set<std::uint64_t>& left,
                              Visit visit) {
  for (std::uint64_t done = 0; left.upper_bound(done) != left.end();) {
    const std::uint64_t first = *left.upper_bound(done);
    PointObjects listed;
    PointObjects beginnings;
    done = point_number((first >> 32) + 1, 0);
    for (const PointObject& object : all) {
      if (object.generation != first >> 32) continue;
      listed.push_back(object);
      const std::uint64_t before = point_number(object.generation, object.last);
      if (object.is_complete() && before < first) beginnings.push_back(object);
      if (object.is_complete() && before >= first) done = std::min(done, before);
    }
    const std::uint64_t last = *std::prev(left.upper_bound(done));
    TRY_ASSIGN(Tree tree, read_beginning(store, first >> 32, beginnings));
    const auto goes_on = [&]() -> Result<bool> {
      const bool is_last = tree.identity().value() == last;
      TRY(visit_if_wanted(tree, left, visit));
      return !is_last;
    };
    TRY_ASSIGN(const bool has_more, tree.points != 0 ? goes_on() : Result<bool>(false));
    if (!has_more) continue;
    PointObjects plan = plan_points(listed, tree.points);
    std::erase_if(plan, [last](const PointObject& object) {
      return point_number(object.generation, object.first) >= last;
    });
    TRY(apply_objects(store, plan, kLatestTree, tree, goes_on));
  }
  return {};
}

/// Applies the points up to `version`, unless a snapshot between them has moved the contents.
Result<void> continue_to_version(ObjectStore& store, std::uint64_t version, Tree& tree) {
  if (tree.damage || tree.points == 0 || tree.generation != version >> 32 ||
      tree.identity().value() >= version)
    return {};
  TRY_ASSIGN(PointObjects listed, list_points(store, tree.generation, tree.first_read.last));
  std::erase_if(listed, [version](const PointObject& object) {
    return point_number(object.generation, object.is_complete() ? object.last : object.first) >= version;
  });
  const auto beginning = std::ranges::find_last_if(listed, &PointObject::is_complete);
  if (beginning.empty() || !can_continue(tree, listed, beginning.front(), kLatestTree)) return {};
  TRY(apply_objects(store, plan_points(listed, tree.points), kLatestTree, tree,
                    [&]() -> Result<bool> { return tree.identity().value() != version; }));
  return {};
}

}  // namespace

// The maintenance replaces objects meanwhile, so a version is lost only if it stays unread while nothing
// changes.
Result<void> visit_tree_versions(ObjectStore& store, const std::set<std::uint64_t>& versions, Visit visit) {
  std::set<std::uint64_t> left = versions;
  PointObjects previous;
  for (int listings = 0; listings < kMaxListings && !left.empty(); ++listings) {
    TRY_ASSIGN(PointObjects listed, list_all_points(store));
    if (listings != 0 && listed == previous) break;
    const auto oldest = std::ranges::find_if(listed, &PointObject::is_complete);
    TRY(visit_kept(store, left,
                   oldest != listed.end() ? point_number(oldest->generation, oldest->last + 1) : UINT64_MAX,
                   visit));
    TRY(visit_continuous(store, listed, left, visit));
    if (!left.empty()) TRY(visit_kept(store, left, UINT64_MAX, visit));
    previous = std::move(listed);
  }
  return {};
}

Result<void> read_tree_version(ObjectStore& store, std::uint64_t version, Tree& tree) {
  TRY(continue_to_version(store, version, tree));
  if (!tree.damage && tree.identity().value() == version) return {};
  tree = {.damage = make_error(Errc::corrupt, fmt::format("{}/{}points/ has lost the list of these files",
                                                          store.url(), kTreeDirectory))};
  return visit_tree_versions(store, {version}, [&tree](Tree& found) {
    tree = std::move(found);
    tree.added.reset();
    return Result<void>();
  });
}

// A point can list all files, so each part of it is freed as soon as the tree has it.
void Tree::apply(Point point, std::int64_t time_ms) {
  Contents placed;
  for (auto one = point.contents.begin(); one != point.contents.end(); one = point.contents.erase(one))
    placed[point.update.entries.at(one->first).file.digest] = resolve(one->second, one->first, *this);
  ++points;
  origin = point.origin;
  CHECK(!point.update.complete || entries.empty());
  for (const auto& [digest, extents] : placed) {
    contents.erase(digest);
    if (added) added->push_back(digest);
  }
  contents.merge(placed);
  std::vector<storage::Digest> replaced;
  storage::ManifestEntries& changes = point.update.entries;
  for (auto change = changes.begin(); change != changes.end(); change = changes.erase(change)) {
    const auto& [path, entry] = *change;
    const auto time = point.times.find(path);
    const std::int64_t changed_ms = time != point.times.end() ? time->second : point.origin.time_ms;
    if (changed_ms > time_ms) {
      lacks_later_changes = true;
      continue;
    }
    origin.time_ms = std::max(origin.time_ms, changed_ms);
    storage::ManifestEntry& own = entries[path];
    if (own.file.size != 0) replaced.push_back(own.file.digest);
    if (entry.file.size != 0) ++holders[entry.file.digest];
    own = entry;
    own.content.reset();
    if (entry.type == storage::EntryType::absent) entries.erase(path);
  }
  for (const auto& [path, one] : point.modifications)
    one != Modification() ? void(modifications[path] = one) : void(modifications.erase(path));
  for (const storage::Digest& digest : replaced) {
    if (--holders[digest] != 0) continue;
    holders.erase(digest);
    contents.erase(digest);
  }
}

Points Tree::to_complete_point() && {
  Points complete;
  for (const auto& [pack, bytes] : used_packs())
    if (const auto found = embedded.find(pack); found != embedded.end()) complete.packs.insert(*found);
  holders.clear();
  std::erase_if(entries, [this](const auto& one) {
    return one.second.file.size != 0 && !contents.contains(one.second.file.digest);
  });
  Point& point = complete.points.emplace_back(Point{origin, {{}, true, std::move(entries)}});
  point.modifications = std::move(modifications);
  for (const auto& [path, entry] : point.update.entries)
    if (entry.file.size != 0) point.contents[path].extents = contents.at(entry.file.digest);
  contents.clear();
  return complete;
}

std::map<PackId, std::uint64_t> Tree::used_packs() const {
  std::map<PackId, std::uint64_t> used;
  for (const auto& [digest, extents] : contents)
    for (const Extent& extent : extents) used[extent.pack] += extent.length;
  return used;
}

Result<std::optional<TreeOrigin>> read_latest_origin(ObjectStore& store) {
  TRY_ASSIGN(const auto generations, list_generations(store));
  TRY_ASSIGN(const auto listed,
             generations.empty() ? PointObjects() : list_points(store, generations.back()));
  if (listed.empty()) return std::optional<TreeOrigin>();
  TRY_ASSIGN(const TreeOrigin origin, read_origin(store, listed.back()));
  return std::optional(origin);
}

Result<std::int64_t> read_oldest_time(ObjectStore& store, const PointObjects& listed) {
  for (const PointObject& object : listed) {
    if (!object.is_complete()) continue;
    const auto origin = read_origin(store, object);
    if (origin.has_value()) return origin->time_ms;
    if (origin.error().code != Errc::corrupt) return origin.error();
  }
  return 0;
}

Result<void> read_tree(ObjectStore& store, std::int64_t time_ms, Tree& tree, const Inventory& inventory) {
  TRY_ASSIGN(std::vector<std::uint64_t> generations, list_generations(store));
  const bool has_expired = !generations.empty() && generations.front() != 1;
  Tree next;  // only the generation and origin of the first point after `time_ms` that begins a generation
  // From the end, because a generation can begin earlier than its predecessor if the clock was set back.
  for (; time_ms != kLatestTree && !generations.empty(); generations.pop_back()) {
    const auto origin = read_origin(store, {generations.back()});
    if (origin.has_error() && origin.error().code != Errc::corrupt) return origin.error();
    if (origin.has_error() || origin->time_ms <= time_ms) break;
    next = {.generation = generations.back(), .origin = *origin};
  }
  if (generations.empty() && has_expired) return expired_files();
  std::optional<Error> damage;
  bool is_at_end = next.generation == 0;
  for (; !generations.empty(); generations.pop_back()) {
    TRY_ASSIGN(is_at_end, read_generation_despite_merges(store, generations.back(), time_ms, tree));
    if (!damage) damage = tree.damage;
    if (tree.points != 0 && tree.origin.time_ms <= time_ms) break;
  }
  if (generations.empty()) tree = {};
  if (is_at_end && !damage) damage = find_lost_end(store, tree, next, inventory);
  if (generations.empty() && !damage && time_ms == kLatestTree) {
    const auto packs = list_packs(store);
    if (packs.has_error() && packs.error().code != Errc::not_found) return packs.error();
    if (packs.has_value() && !packs->empty()) damage = missing_point(store, 1, 0);
  }
  tree.damage = damage;
  return {};
}

Result<Tree> read_complete_point(ObjectStore& store, const PointObject& object) {
  TRY_ASSIGN(Points content, read_points(store, object));
  Tree tree{.generation = object.generation,
            .points = object.last,
            .embedded = std::move(content.packs),
            .first_read = object,
            .last_read = object.info};
  tree.apply(std::move(content.points.front()));
  return tree;
}

}  // namespace sluice::backup
