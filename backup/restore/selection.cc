// One pass over the names can miss a database:
//
//   restore                           primary
//   reads b: no database
//                                     uploads b, the target of a rename
//                                     uploads the deletion of a, its source
//   reads a: deleted
//
// At the end of that pass, the backup had the database under some name. A second pass therefore finds it
// among the points that follow the selected ones, and the selection advances to that point. This may displace
// another database from the name. If that one was renamed, its target had been uploaded before, so the next
// pass finds it. Each further pass looks only for displaced databases, so new uploads do not prolong the
// search.
#include "backup/restore/selection.h"

#include <algorithm>
#include <set>

#include "base/parallel.h"

namespace sluice::backup {
namespace {

constexpr int kMaxPasses = 50;

using Identities = std::set<DatabaseId>;

struct Candidate {
  std::string name;
  DatabasePoint point;
};

std::optional<DatabaseId> identity_of(const std::optional<DatabasePoint>& point) {
  if (!point || !point->origin || point->is_deletion()) return std::nullopt;
  return point->origin->attributes.identity;
}

Txid txid_of(const std::optional<DatabasePoint>& point) {
  return point ? point->txid : Txid(0);
}

/// Sets `is_damaged` for each name whose target the backup has lost.
Result<Selection> first_pass(ObjectStore& store, const Target& target, const Scope& scope,
                             std::map<std::string, bool>& is_damaged) {
  TRY_ASSIGN(const auto names, find_databases(store, scope));
  Selection selection;
  for (const std::string& name : names) {
    selection[name];
    is_damaged[name];
  }
  TRY(for_each_in_parallel(names.size(), [&](std::size_t i) -> Result<void> {
    TRY_ASSIGN(const PointOrReason found,
               RestorePlanner(Archive(store, names[i], scope.inventory), target).find_point());
    selection.at(names[i]) = found.point;
    is_damaged.at(names[i]) = found.reason == Errc::corrupt;
    return {};
  }));
  return selection;
}

/// The readable points after `after` and up to `target`, oldest first.
Result<std::vector<DatabasePoint>> points_after(const Archive& archive, Txid after, const Target& target) {
  const auto* const time = std::get_if<AtTime>(&target);
  TRY_ASSIGN(const Catalog catalog, archive.list());
  std::vector<DatabasePoint> points;
  for (const Object& object : catalog.points()) {
    if (object.max <= after) continue;
    TRY_ASSIGN(const std::optional<DatabasePoint> point, if_intact(archive.read_point(object)));
    if (!point) continue;
    if (time != nullptr && point->timestamp_ms > time->timestamp_ms) break;
    points.push_back(*point);
  }
  return points;
}

/// The points that follow the selected ones, by name. Adds new names to `selection`.
Result<std::map<std::string, std::vector<DatabasePoint>>> next_pass(ObjectStore& store, const Target& target,
                                                                    const Scope& scope,
                                                                    Selection& selection) {
  TRY_ASSIGN(const auto names, find_databases(store, scope));
  std::map<std::string, std::vector<DatabasePoint>> later;
  for (const std::string& name : names) {
    selection[name];
    later[name];
  }
  TRY(for_each_in_parallel(names.size(), [&](std::size_t i) -> Result<void> {
    const Txid selected = txid_of(selection.at(names[i]));
    TRY_ASSIGN(later.at(names[i]), points_after(Archive(store, names[i]), selected, target));
    return {};
  }));
  return later;
}

/// Advances `selection` to the earliest of the `later` points of each database that it lacks, if that is in
/// `wanted` or `wanted` is nullopt. Returns the databases that it has displaced or skipped, and lacks now.
Identities advance(Selection& selection, const std::map<std::string, std::vector<DatabasePoint>>& later,
                   const std::optional<Identities>& wanted) {
  std::multiset<DatabaseId> selected;
  for (const auto& [name, point] : selection)
    if (const auto identity = identity_of(point)) selected.insert(*identity);
  std::vector<Candidate> candidates;
  for (const auto& [name, points] : later)
    for (const DatabasePoint& point : points) candidates.push_back({name, point});
  std::ranges::stable_sort(candidates, {}, [](const Candidate& one) { return one.point.timestamp_ms; });

  Identities displaced;
  for (const auto& [name, point] : candidates) {
    const auto identity = identity_of(point);
    std::optional<DatabasePoint>& current = selection.at(name);
    if (!identity || selected.contains(*identity) || (wanted && !wanted->contains(*identity)) ||
        point.txid <= txid_of(current))
      continue;
    if (const auto previous = identity_of(current)) {
      selected.erase(selected.find(*previous));
      displaced.insert(*previous);
    }
    for (const DatabasePoint& skipped : later.at(name))
      if (skipped.txid > txid_of(current) && skipped.txid < point.txid && identity_of(skipped))
        displaced.insert(*identity_of(skipped));
    current = point;
    selected.insert(*identity);
  }
  std::erase_if(displaced, [&selected](DatabaseId identity) { return selected.contains(identity); });
  return displaced;
}

}  // namespace

Result<std::vector<std::string>> find_databases(ObjectStore& store, const Scope& scope) {
  TRY_ASSIGN(const auto found, find_archives(store));
  std::set<std::string> names(found.begin(), found.end());
  for (const auto& [name, head] : scope.inventory) names.insert(name);
  std::erase_if(names, [&scope](const std::string& name) { return name.empty() || !scope.contains(name); });
  return std::vector(names.begin(), names.end());
}

Result<Selection> select_points(ObjectStore& store, const Target& target, const Scope& scope) {
  std::map<std::string, bool> is_damaged;
  TRY_ASSIGN(Selection selection, first_pass(store, target, scope, is_damaged));
  std::optional<Identities> wanted;
  for (int pass = 1; pass < kMaxPasses; ++pass) {
    TRY_ASSIGN(const auto later, next_pass(store, target, scope, selection));
    wanted = advance(selection, later, wanted);
    if (!wanted->empty()) continue;
    // The points that remain of a damaged database are older than the target.
    for (auto& [name, point] : selection)
      if (is_damaged[name]) point.reset();
    return selection;
  }
  return make_error(Errc::busy, "the databases in " + store.url() +
                                    " are renamed faster than a restore can follow; try again, or pass an "
                                    "earlier time as --timestamp");
}

bool is_same_database(const DatabasePoint& one, const DatabasePoint& other) {
  return !one.is_deletion() && !other.is_deletion() && identity_of(one) == identity_of(other);
}

}  // namespace sluice::backup
