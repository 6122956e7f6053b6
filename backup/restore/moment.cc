#include "backup/restore/moment.h"

#include "base/clock.h"
#include "base/parallel.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::backup {

Moment Moment::latest(const History& history, const Inventory& inventory) {
  const RestorePoint* const last = history.latest();
  if (last == nullptr || !history.counts_only_points || !history.damage.empty()) return {};
  Moment moment(history, *last);
  moment.target_of_unknown_ = Latest{};
  Versions& versions = moment.versions_.emplace(history.versions_at(*last));
  // A restore must not succeed without a database that the store keeps refusing.
  for (const auto& [name, end] : inventory)
    if (!name.empty() && end == kNotUploaded) versions.try_emplace(name, 0, Version::State::unknown);
  return moment;
}

Result<Moment> Moment::at(const History& history, std::int64_t time_ms) {
  TRY_ASSIGN(const RestorePoint* const point, history.find(time_ms, system_clock().wall_ms()));
  if (point != nullptr) {
    if (history.damage.empty() || point != &history.points.back() || point->time_ms == time_ms)
      return Moment(history, *point);
    return make_error(Errc::corrupt, fmt::format("{}; the last one that is known is of {}", history.damage,
                                                 format_utc(point->time_ms)));
  }
  if (!history.points.empty() && !history.follows_older_backup)
    return make_error(Errc::position,
                      fmt::format("the backup begins after that time, at {}; see `sluice backup list`",
                                  format_utc(history.points.front().time_ms)));
  Moment older;
  older.time_ms_ = time_ms;
  return older;
}

Result<Target> Moment::target_of(const std::string& database) const {
  if (!versions_) return is_latest() ? Target(Latest{}) : Target(AtTime{time_ms_});
  const auto version = versions_->find(database);
  if (version == versions_->end() || database.empty())
    return make_error(Errc::not_found,
                      fmt::format("there was no database {} at {}", database, format_utc(time_ms_)));
  if (version->second.has_content()) return Target(Recorded{Txid(version->second.id)});
  if (target_of_unknown_) return *target_of_unknown_;
  return make_error(Errc::io,
                    fmt::format("the primary could not back it up at {}; restore it alone to get its last "
                                "state before that",
                                format_utc(time_ms_)));
}

Result<Selection> Moment::select(ObjectStore& store, const Scope& scope) const {
  if (!versions_) return select_points(store, *target_of(""), scope);
  Selection selection;
  std::vector<std::string> names;
  for (const auto& [name, version] : *versions_) {
    if (name.empty() || !scope.contains(name)) continue;
    const auto head = heads_.find(name);
    if (head != heads_.end() && version == Version{head->second.txid.value(), Version::State::present})
      selection[name] = head->second;
    else
      selection[names.emplace_back(name)];
  }
  TRY(for_each_in_parallel(names.size(), [&](std::size_t i) -> Result<void> {
    const auto target = target_of(names[i]);
    if (target.has_error()) return {};  // the caller gets that error from target_of() too
    TRY_ASSIGN(const PointOrReason found, RestorePlanner(Archive(store, names[i]), *target).find_point());
    selection.at(names[i]) = found.point;
    return {};
  }));
  return selection;
}

Result<void> Moment::read_files(ObjectStore& store, Tree& tree, const Inventory& inventory) const {
  if (!versions_) return read_tree(store, time_ms_, tree, inventory);
  const auto files = versions_->find("");
  if (files != versions_->end()) return read_tree_version(store, files->second.id, tree);
  tree = {};
  return {};
}

bool is_within_undo(const Tree& tree) {
  const auto top = tree.entries.find("");
  return top != tree.entries.end() &&
         !storage::find_attribute(top->second.attributes, storage::kUndoAttribute).empty();
}

void add_latest_point(const History& history, Inventory& inventory) {
  const RestorePoint* const last = history.latest();
  if (last == nullptr || !history.damage.empty() || inventory.empty()) return;
  for (const auto& [name, version] : history.versions_at(*last))
    if (version.has_content() && (!name.empty() || inventory.contains(name)))
      inventory[name] = std::max(inventory[name], version.id);
}

Result<Target> target_of_one(const History& history, const std::string& database, std::int64_t time_ms) {
  TRY_ASSIGN(const RestorePoint* const point, history.find(time_ms, system_clock().wall_ms()));
  const auto track = history.tracks.find(database);
  AtTime target{time_ms};
  if (point == nullptr || track == history.tracks.end()) return Target(target);
  const Version version = history.version_at(*point, database);
  const auto next = track->second.upper_bound(point->number);
  if (next != track->second.end() && next->second.id != 0) target.last = Txid(next->second.id);
  if (!version.has_content()) return Target(target);
  // The times of the uploads count only between two points whose labels are right.
  const RestorePoint* const successor = point != &history.points.back() ? point + 1 : nullptr;
  const bool has_later_uploads =
      successor == nullptr ||
      (time_ms < successor->time_ms && history.version_at(*successor, database) != version);
  if (point->time_ms >= time_ms || !has_later_uploads) return Target(Recorded{Txid(version.id)});
  target.first = Txid(version.id);
  // A commit can be captured just before the point, and become durable after it.
  target.not_before_ms = point->time_ms - Policy::kMinute;
  return Target(target);
}

}  // namespace sluice::backup
