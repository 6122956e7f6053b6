#include "backup/upload/point_recorder.h"

#include <algorithm>

#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::backup {

std::optional<Attributes> current_attributes(const storage::Store& local, const storage::Database& database) {
  const DatabaseId identity = database.identity();
  const storage::ManifestEntry entry = local.manifest().find(database.name());
  if (entry.type != storage::EntryType::database || identity != database.identity()) return std::nullopt;
  return Attributes{entry.uid, entry.gid, entry.mode, identity};
}

void PointRecorder::changed(const std::string& name) {
  MutexLock lock(changes_mutex_);
  changed_.insert(name);
}

void PointRecorder::manifest_changed() {
  MutexLock lock(changes_mutex_);
  has_manifest_changed_ = true;
  manifest_changed_at_ = {local_.manifest().end(), context_.clock.wall_ms()};
}

bool PointRecorder::has_changes() const {
  MutexLock lock(changes_mutex_);
  return has_manifest_changed_ || !changed_.empty();
}

void PointRecorder::note_unknown(const std::string& name) {
  MutexLock lock(mutex_);
  versions_[name] = {0, Version::State::unknown};
}

std::set<std::string> PointRecorder::cut(std::optional<FunctionRef<Cursor()>> read_files) {
  MutexLock lock(mutex_);
  return make_cut([&](Cut& cut) NO_THREAD_SAFETY_ANALYSIS {
    cut.manifest_end = read_files ? read_end_ = (*read_files)() : local_.manifest().end();
    if (!read_files && files_ && files_->first == cut.manifest_end) cut.files = files_->second;
  });
}

std::set<std::string> PointRecorder::hold_cut() {
  MutexLock lock(mutex_);
  return make_cut([&](Cut& cut) NO_THREAD_SAFETY_ANALYSIS {
    HeldFiles held;
    held.all = local_.manifest().read(held.end).value_or(storage::ManifestUpdate());
    cut.manifest_end = held.end;
    if (files_ && files_->first == cut.manifest_end) cut.files = files_->second;
    cut.held = std::make_shared<HeldFiles>(std::move(held));
  });
}

std::shared_ptr<const PointRecorder::HeldFiles> PointRecorder::held_files() const {
  MutexLock lock(mutex_);
  for (const Cut& cut : cuts_)
    if (cut.held && !cut.files && cut.manifest_end >= read_end_ &&
        (!files_ || files_->first < cut.manifest_end))
      return cut.held;
  return nullptr;
}

// The databases come first, so that the files of their commits are in the cut (I18). The application's
// version comes last, so that no cut with a change by a new version has the former one.
std::set<std::string> PointRecorder::make_cut(FunctionRef<void(Cut&)> note_files) {
  const std::optional<std::uint64_t> state_before = whole_state();
  std::set<std::string> names;
  {
    MutexLock changes(changes_mutex_);
    names.swap(changed_);
    has_manifest_changed_ = false;
  }
  for (const auto& database : made_ == 0 ? local_.list() : decltype(local_.list())())
    if (!context_.policy.excluded.matches(database->name())) names.insert(database->name());
  Cut cut{++made_, context_.clock.now()};
  for (const std::string& name : names) {
    const auto database = local_.find(name);
    if (database == nullptr) continue;
    const Txid txid = context_.collector_of(*database).committed();
    // A commit that waits for its quorum is confirmed without a notification.
    if (txid < database->log().sendable()) changed(name);
    positions_[name] = txid;
    if (txid == Txid(0)) continue;
    cut.databases[name].stop = {cut.number, txid, current_attributes(local_, *database)};
    cut.time_ms = std::max(cut.time_ms, database->timestamp_ms());
  }
  note_files(cut);
  cut.application =
      storage::find_attribute(local_.manifest().find("").attributes, storage::kVersionAttribute);
  cut.is_torn = !state_before || whole_state() != state_before;

  // The label is the time of the last change, if that is known.
  const std::int64_t now_ms = context_.clock.wall_ms();
  {
    MutexLock changes(changes_mutex_);
    has_manifest_changed_ = has_manifest_changed_ || cut.is_torn;  // the end of the undo needs a cut
    const auto [end, time_ms] = manifest_changed_at_;
    cut.time_ms = end < cut.manifest_end ? now_ms : std::max(cut.time_ms, time_ms);
  }
  if (made_ == 1 || std::abs(now_ms - cut.time_ms) > 2 * context_.policy.interval_with_files_ms())
    cut.time_ms = now_ms;

  for (auto& [name, position] : cut.databases) {
    position.stop.time_ms = cut.time_ms;
    if (!splits_rename(name)) continue;
    cut.is_torn = true;
    changed(name);
  }
  cuts_.push_back(std::move(cut));
  // Of an interval that has ended, only the required cuts stay.
  const std::int64_t interval_ms = context_.policy.compaction_intervals_ms[0];
  const std::int64_t interval = cuts_.back().time_ms / interval_ms;
  for (std::size_t i = cuts_.size() - 1; i-- > 0 && cuts_[i].time_ms / interval_ms >= interval - 2;)
    if (cuts_[i].time_ms / interval_ms < interval - 1 && !is_required(i)) merge_into_next(i);
  finish_cuts();
  return names;
}

/// True if the last cut has only one of the two names of a rename (I17).
bool PointRecorder::splits_rename(const std::string& name) const {
  const auto position_of = [this](const std::string& one) REQUIRES(mutex_) {
    const auto found = positions_.find(one);
    return found != positions_.end() ? std::optional(found->second) : std::nullopt;
  };
  return std::ranges::any_of(context_.renames.of(name), [&](const storage::Rename& rename) REQUIRES(mutex_) {
    const auto source = position_of(rename.from);
    const auto target = position_of(rename.to);
    const auto database = local_.find(rename.from);
    const bool has_both = source && database != nullptr && database->pos().txid >= rename.last &&
                          !context_.policy.excluded.matches(rename.to);
    return has_both && (*source > rename.last) != (target >= rename.first.pos.txid);
  });
}

bool PointRecorder::may_become_point(const Cut& cut) const {
  return !cut.is_torn && (cut.files || cut.held || cut.manifest_end == read_end_);
}

/// An uploader that is behind may skip a cut if the same interval has a later one that is as useful.
bool PointRecorder::is_required(std::size_t index) const {
  const std::int64_t interval_ms = context_.policy.compaction_intervals_ms[0];
  const Cut& cut = cuts_[index];
  if (cut.held) return true;
  for (std::size_t i = index + 1;
       i < cuts_.size() && cuts_[i].time_ms / interval_ms == cut.time_ms / interval_ms; ++i)
    if (may_become_point(cuts_[i]) || !may_become_point(cut)) return false;
  return true;
}

void PointRecorder::merge_into_next(std::size_t index) {
  cuts_[index + 1].databases.merge(cuts_[index].databases);  // the later positions stay
  cuts_[index + 1].since = cuts_[index].since;
  cuts_.erase(cuts_.begin() + static_cast<std::ptrdiff_t>(index));
}

std::vector<PointRecorder::Stop> PointRecorder::stops(const std::string& name) const {
  MutexLock lock(mutex_);
  std::vector<Stop> stops;
  const Position* position = nullptr;
  for (std::size_t i = 0; i < cuts_.size(); ++i) {
    if (const auto own = cuts_[i].databases.find(name); own != cuts_[i].databases.end())
      position = &own->second;
    if (position != nullptr && position->is_open() && is_required(i))
      stops.push_back(std::exchange(position, nullptr)->stop);
  }
  return stops;
}

PointRecorder::Cursor PointRecorder::manifest_end_at(const std::string& name, Txid txid) const {
  MutexLock lock(mutex_);
  for (const Cut& cut : cuts_)
    if (const auto own = cut.databases.find(name);
        own != cut.databases.end() && own->second.stop.txid >= txid)
      return cut.manifest_end;
  return UINT64_MAX;
}

bool PointRecorder::is_only_change(const std::string& name, const Stop& stop) const {
  MutexLock lock(mutex_);
  if (cuts_.empty() || !versions_.contains(name) || !versions_.contains("")) return false;
  const Cut& cut = cuts_.front();
  return cut.number == stop.cut && cut.databases.size() == 1 && cut.databases.contains(name) &&
         !cut.is_torn && cut.files == versions_.at("").id;
}

void PointRecorder::reached(const std::string& name, const Stop& stop, std::optional<Version> version,
                            std::uint32_t mark, std::int64_t time_ms) {
  MutexLock lock(mutex_);
  // A reader follows the marks only up to the first upload without one, and takes the label from the header.
  if (mark != 0 && version && !cuts_.empty() && cuts_.front().number == stop.cut &&
      versions_.contains(name) && version->id == versions_.at(name).id + 1) {
    cuts_.front().mark = mark;
    cuts_.front().time_ms = time_ms;
  }
  for (Cut& cut : cuts_) {
    const auto own = cut.databases.find(name);
    if (own == cut.databases.end() || !own->second.is_open() || own->second.stop.cut > stop.cut) continue;
    Position& position = own->second;
    if (position.stop.txid == stop.txid && position.stop.attributes == stop.attributes)
      position.version = version;
    position.is_passed = !position.version;
  }
  finish_cuts();
}

void PointRecorder::reached_files(Cursor end, std::uint64_t identity) {
  MutexLock lock(mutex_);
  files_ = {end, identity};
  for (Cut& cut : cuts_)
    if (cut.manifest_end == end && !cut.files) cut.files = identity;
  finish_cuts();
}

// A cut stays while an uploader has yet to stop at it, because that also gives one database a past.
void PointRecorder::finish_cuts() {
  while (!cuts_.empty()) {
    Cut& cut = cuts_.front();
    incomplete_since_ = cut.since;
    const auto has_any = [&cut](auto test) {
      return std::ranges::any_of(cut.databases, [&](const auto& one) { return test(one.second); });
    };
    if (has_any([](const Position& one) { return one.is_open(); })) return;
    if (!cut.files && (!files_ || files_->first < cut.manifest_end)) return;
    if (!cut.files || cut.is_torn || has_any([](const Position& one) { return one.is_passed; })) {
      if (cuts_.size() == 1) return;
      merge_into_next(0);
      continue;
    }
    for (const auto& [name, position] : cut.databases) versions_[name] = *position.version;
    if (*cut.files != 0) versions_[""] = {*cut.files, Version::State::present};
    completed_ = cut.number;
    complete_(cut.time_ms, versions_, decode_version(cut.application), cut.mark);
    std::erase_if(versions_, [](const auto& one) { return one.second.state == Version::State::absent; });
    cuts_.pop_front();
  }
  incomplete_since_ = MonotonicTime::max();
}

bool PointRecorder::has(const std::string& name, const Version& version) const {
  MutexLock lock(mutex_);
  for (auto cut = cuts_.rbegin(); cut != cuts_.rend(); ++cut)
    if (const auto own = cut->databases.find(name); own != cut->databases.end())
      return own->second.is_open() || own->second.version == version;
  const auto last = versions_.find(name);
  return last != versions_.end() ? last->second == version : version.state == Version::State::absent;
}

Needs PointRecorder::needs(const std::string& name) const {
  Needs needs;
  MutexLock lock(mutex_);
  for (std::size_t i = 0; i < cuts_.size(); ++i) {
    const auto own = cuts_[i].databases.find(name);
    if (own == cuts_[i].databases.end() || !own->second.version) continue;
    const std::uint64_t id = own->second.version->id;
    needs.points.insert(id);
    if (is_required(i)) needs.lasting.insert(id);
    needs.known = std::max(needs.known, id);
  }
  return needs;
}

std::optional<MonotonicTime> PointRecorder::incomplete_since() const {
  const MonotonicTime since = incomplete_since_;
  return since != MonotonicTime::max() ? std::optional(since) : std::nullopt;
}

std::pair<std::uint64_t, std::uint64_t> PointRecorder::counts() const {
  MutexLock lock(mutex_);
  return {made_, completed_};
}

}  // namespace sluice::backup
