#include "backup/restore/later_commits.h"

#include "backup/archive/archive.h"
#include "backup/archive/discarded_points.h"
#include "backup/store/listed_store.h"
#include "backup/store/store_errors.h"
#include "base/log.h"
#include "base/mutex.h"

namespace sluice::backup {
namespace {

Result<Heads> read_heads(ObjectStore& store) {
  Mutex mutex{"LaterCommits"};
  Heads heads;
  TRY(find_archives(store, {}, [&](const std::string& name, const Catalog& catalog) -> Result<void> {
    if (catalog.empty()) return {};
    TRY_ASSIGN(const auto head, if_intact(Archive(store, name).read_point(*catalog.objects().rbegin())));
    const MutexLock lock(mutex);
    if (head) heads.emplace(name, *head);
    return {};
  }));
  return heads;
}

}  // namespace

Result<Uploads> compare_uploads(ObjectStore& store, const History& history, const Inventory& inventory,
                                Tree& tree) {
  const RestorePoint& point = *history.latest();
  TRY(read_tree(store, kLatestTree, tree, inventory));
  const std::uint64_t files = history.version_at(point, "").id;
  if (tree.identity().value() > files) return Uploads::ahead;
  bool has_lost_some = tree.damage || tree.identity().value() < files;

  TRY_ASSIGN(const auto listed, ListedStore::of(store));
  TRY_ASSIGN(const auto stored, find_archives(*listed));
  std::set<std::string> names(stored.begin(), stored.end());
  for (const auto& [name, track] : history.tracks) names.insert(name);
  names.erase("");
  for (const std::string& name : names) {
    const Version version = history.version_at(point, name);
    const auto track = history.tracks.find(name);
    // The points drop a database without a deletion if it is excluded, or if a primary has lost it.
    const bool is_dropped =
        track != history.tracks.end() && track->second.begin()->first <= point.number && version == Version();
    if (is_dropped || version.state == Version::State::unknown) continue;
    const Archive archive(*listed, name, inventory);
    TRY_ASSIGN(const Catalog catalog, archive.list());
    if (version.has_content() &&
        catalog.head() < std::max(Txid(version.id), archive.recorded_head().value_or(Txid(0))))
      has_lost_some = true;
    if (catalog.head() <= Txid(version.id)) continue;
    if (version.has_content()) return Uploads::ahead;
    TRY_ASSIGN(const auto head, if_intact(archive.read_point(*catalog.objects().rbegin())));
    if (!head || !head->is_deletion()) return Uploads::ahead;
  }
  return has_lost_some ? Uploads::damaged : Uploads::at_point;
}

Result<RecoveredStates> keep_later_commits(ObjectStore& store, std::int64_t now_ms) {
  TRY_ASSIGN(const Heads heads, read_heads(store));
  Tree tree;
  TRY(read_tree(store, kLatestTree, tree));
  RecoveredStates ends{{storage::log_key(""), tree.identity()}};
  for (const auto& [name, head] : heads)
    if (head.origin) ends.emplace(storage::log_key(name), head.origin->checksum);

  HistoryPlace place;
  TRY_ASSIGN(std::optional<History> history, if_intact(read_history(store, &place)));
  if (!history || history->points.empty()) return ends;
  const RestorePoint last = history->points.back();
  const Versions before = history->versions_at(last);
  Versions all = before;
  std::int64_t time_ms = std::max(last.time_ms + 1, tree.origin.time_ms);
  if (tree.points != 0 && !tree.damage) all[""] = {tree.identity().value(), Version::State::present};
  for (const auto& [name, head] : heads) {
    const Version version = history->version_at(last, name);
    const bool is_later = version.id < head.txid.value() && version.state != Version::State::unknown;
    if (!is_later || (head.is_deletion() && !version.has_content())) continue;
    all[name] = {head.txid.value(), head.is_deletion() ? Version::State::absent : Version::State::present};
    time_ms = std::max(time_ms, head.timestamp_ms);
    if (!head.is_deletion()) TRY(add_discarded_point(store, {name, head.timestamp_ms, now_ms}));
  }
  const std::string name = fmt::format("{}{}", kLaterCommitsPoint, last.number + 1);
  if (all == before ||
      !history->add({.time_ms = time_ms, .progress_ms = history->progress_ms, .name = name}, all))
    return ends;
  TRY(write_complete_history(store, *history, place));
  LOG_WARN("{} has later changes, which may lack their files; the named point {} keeps them", store.url(),
           name);
  return ends;
}

}  // namespace sluice::backup
