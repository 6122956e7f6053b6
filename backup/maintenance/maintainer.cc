#include "backup/maintenance/maintainer.h"

#include <algorithm>
#include <utility>

#include "backup/maintenance/merge.h"
#include "base/log.h"
#include "base/parallel.h"

namespace sluice::backup {
namespace {

constexpr int kLastLevel = 3;
constexpr std::size_t kMaxMergedObjects = 64;
/// Level 2 merges lone uploads once it has this many, so that they cost few further requests.
constexpr std::size_t kLoneUploadsPerMerge = 16;
constexpr std::size_t kRememberedObjects = 64;  ///< the latest ones, apart from those that further work needs
constexpr std::int64_t kStoredTimeErrorMs = 1000;  ///< some stores count whole seconds
constexpr std::size_t kVerifyParallelism = 2;

}  // namespace

Result<void> Maintainer::load_all() {
  const std::int64_t began_ms = clock_.wall_ms();
  TRY_ASSIGN(catalog_, archive_.list());
  // In a directory, a clock that was ahead has dated the objects. Their work must not wait until that time.
  for (Object object : std::set(catalog_.objects())) {
    if (object.stored_ms < began_ms + Policy::kDay) continue;
    catalog_.remove(object);
    object.stored_ms = 0;
    catalog_.add(object);
  }
  horizon_ = Txid(0);
  listed_ms_ = began_ms;
  head_.reset();
  plan_thinning();
  return load_head();
}

Result<void> Maintainer::load_uploads(const std::vector<Object>& appended) {
  if (!head_) return load_all();
  Catalog uploads;
  for (const Object& object : appended)
    if (object.max > head_->txid) uploads.add(object);
  if (uploads.plan(uploads.head(), head_->txid).empty()) {
    TRY_ASSIGN(uploads, archive_.list_uploads_after(head_->txid));
  }
  for (const Object& object : uploads.objects()) catalog_.add(object);
  return catalog_.plan(catalog_.head()).empty() ? load_all() : load_head();
}

Result<void> Maintainer::load_head() {
  if (catalog_.empty() || (head_ && head_->txid == catalog_.head())) return {};
  head_.reset();
  TRY_ASSIGN(head_, archive_.read_point(*catalog_.objects().rbegin()));
  return {};
}

Result<std::int64_t> Maintainer::run(const std::vector<Object>& appended) {
  // After another node has removed a deleted database, a new one uses the same TXIDs again.
  const std::int64_t now_ms = clock_.wall_ms();
  const bool may_be_replaced = (head_ && head_->is_deletion()) || now_ms < listed_ms_ ||
                               (policy_.retention_ms() != 0 && now_ms - listed_ms_ >= policy_.retention_ms());
  Result<void> done = may_be_replaced ? load_all() : load_uploads(appended);
  if (done.has_value()) done = do_due_work();
  // The catalog is outdated if another node has compacted or expired objects.
  if (done.has_error() && (done.error().code == Errc::not_found || done.error().code == Errc::exists)) {
    done = load_all();
    if (done.has_value()) done = do_due_work();
  }
  if (done.has_error()) {
    head_.reset();  // a write may have succeeded without a response, and a repair adds a snapshot
    return done.error();
  }
  std::int64_t due_ms = std::min(snapshot_due_ms(), thinning_due_ms_);
  for (int level = 1; level <= kLastLevel; ++level) due_ms = std::min(due_ms, compaction_due_ms(level));
  for (const Expiry& expiry : merged_uploads(catalog_, needs_, policy_, clock_.wall_ms()))
    due_ms = std::min(due_ms, expiry.at_ms);
  forget_old_objects();
  needs_ = {.retention_ms = needs_.retention_ms};
  return due_ms;
}

Result<void> Maintainer::do_due_work() {
  if (!head_) return {};
  needs_ = find_needs_(*head_);
  if (thinning_due_ms_ == kNever) plan_thinning();
  // The planner only produces the error that names the missing object.
  if (!head_->is_deletion() && catalog_.plan(head_->txid).empty())
    TRY(RestorePlanner(archive_, Latest{}).plan());
  // A full store refuses the merges until objects have expired.
  const Result<void> merged = merge_due_objects();
  if (merged.has_error() && merged.error().code != Errc::no_space) return merged;
  TRY(remove_merged_uploads());
  TRY(expire());
  TRY(merged);
  if (thinning_due_ms_ > clock_.wall_ms()) return {};
  TRY(thin_out());
  return remove_merged_uploads();  // its listing can show more
}

Result<void> Maintainer::merge_due_objects() {
  const std::int64_t now_ms = clock_.wall_ms();
  for (int level = 1; level <= kLastLevel; ++level)
    while (compaction_due_ms(level) <= now_ms) TRY(compact(level));
  return snapshot_due_ms() <= now_ms ? snapshot() : Result<void>();
}

// ---- Compaction ----

/// The TXID up to which `level` takes no further inputs.
Txid Maintainer::settled(int level) const {
  const std::vector<Object> snapshots = catalog_.level(kSnapshotLevel);
  Txid txid = std::max(snapshots.empty() ? Txid(0) : snapshots.front().max,
                       skipped_.at(static_cast<std::size_t>(level)));
  for (const Object& object : catalog_.objects())
    if (object.level == level || (level == 1 && object.level == 2)) txid = std::max(txid, object.max);
  return txid;
}

/// The objects of the level below that `level` lacks. For level 2, also the uploads that level 1 has left
/// out.
std::vector<Object> Maintainer::pending(int level) const {
  const Txid covered = settled(level);
  const Txid left_out = level == 2 ? settled(1) : Txid(0);
  std::vector<Object> inputs;
  for (const Object& object : catalog_.objects()) {
    if (object.max <= covered || (object.level != level - 1 && (object.level != 0 || object.max > left_out)))
      continue;
    while (level == 2 && !inputs.empty() && inputs.back().level == 0 && inputs.back().max >= object.min)
      inputs.pop_back();
    inputs.push_back(object);
  }
  return inputs;
}

std::int64_t Maintainer::compaction_due_ms(int level) const {
  const std::vector<Object> inputs = pending(level);
  if (std::ranges::count(inputs, level - 1, &Object::level) < 2 && inputs.size() < kLoneUploadsPerMerge)
    return kNever;
  return policy_.compaction_due_ms(level, inputs.front().stored_ms);
}

Result<void> Maintainer::compact(int level) {
  std::vector<Object> run;
  for (const Object& input : pending(level)) {
    if (run.size() == kMaxMergedObjects || (!run.empty() && input.min > run.back().max.next())) break;
    // This saves reading the header of a lone upload.
    if (level == 1 && run.size() == 1 &&
        input.stored_ms - run.back().stored_ms > policy_.compaction_intervals_ms[0] + kStoredTimeErrorMs)
      break;
    run.push_back(input);
  }
  Result<void> merged = merge_run(level, run);
  if (merged.has_value() || merged.error().code != Errc::corrupt) return merged;
  // If a later snapshot bypasses the damage, leave the objects up to it for retention to remove.
  const std::vector<Object> snapshots = catalog_.level(kSnapshotLevel);
  Txid& skipped = skipped_.at(static_cast<std::size_t>(level));
  if (snapshots.empty() || snapshots.back().max < run.front().max) return merged;
  skipped = std::ranges::lower_bound(snapshots, run.front().max, {}, &Object::max)->max;
  return {};
}

/// Merges the first objects of `run` into one. Level 1 leaves an upload alone if it cannot be merged with the
/// next.
Result<void> Maintainer::merge_run(int level, const std::vector<Object>& run) {
  // Level 1 replaces the uploads, so it never merges across a restore point that outlasts them.
  const auto may_merge = [&](const DatabasePoint& earlier, const DatabasePoint& later) {
    return earlier.page_size == later.page_size &&
           (level != 1 || (earlier.kind() == PointKind::change && later.kind() == PointKind::change &&
                           !needs_.lasting.contains(earlier.txid.value())));
  };
  Merge merge(archive_, run.size());
  std::vector<DatabasePoint> points;
  for (std::size_t i = 0; i < run.size() && (level != 1 || run.size() > 1); ++i) {
    TRY_ASSIGN(const DatabasePoint point, merge.add(run[i]));
    if (i != 0 && !may_merge(points.back(), point)) {
      merge.remove_last();
      break;
    }
    points.push_back(point);
  }
  if (level != 1 || points.size() > 1) return add(merge.write(level));
  skipped_[1] = run.front().max;
  return {};
}

Result<void> Maintainer::add(Result<Object> written) {
  TRY(written);
  written->stored_ms = clock_.wall_ms();
  catalog_.add(*written);
  if (thinning_due_ms_ == kNever) plan_thinning();
  return {};
}

// ---- Snapshots ----

std::int64_t Maintainer::snapshot_due_ms() const {
  const std::vector<Object> snapshots = catalog_.level(kSnapshotLevel);
  if (!head_ || head_->is_deletion() || (!snapshots.empty() && snapshots.back().max == head_->txid))
    return kNever;
  if (snapshots.empty()) return 0;
  // Only a later snapshot lets objects expire.
  const std::int64_t retention_ms = needs_.retention_ms == 0 ? kNever : needs_.retention_ms;
  const std::int64_t interval_ms = std::min(policy_.snapshot_interval_ms, retention_ms);
  const std::int64_t due_ms = snapshots.back().stored_ms + interval_ms;
  // Snapshots expire by progress. If the calendar alone made them, a server that rarely runs would collect
  // them.
  const std::int64_t age_ms = needs_.age_ms(snapshots.back().max.value());
  if (age_ms >= interval_ms) return due_ms;
  return std::max(due_ms, clock_.wall_ms() + std::max(interval_ms - age_ms, interval_ms / 1000));
}

Result<void> Maintainer::snapshot() {
  const std::vector<Object> plan = catalog_.plan(catalog_.head());
  if (plan.empty()) return make_error(Errc::not_found, archive_.url() + " has changed since it was listed");
  return add(merge_all(kSnapshotLevel, plan));
}

Result<Object> Maintainer::merge_all(int level, const std::vector<Object>& plan) {
  Merge merge(archive_, plan.size());
  for (const Object& input : plan) TRY(merge.add(input));
  return merge.write(level);
}

// ---- Retention ----

// Keeps the memory independent of the length of the history.
void Maintainer::forget_old_objects() {
  if (catalog_.objects().size() <= kRememberedObjects) return;
  Txid horizon = std::prev(catalog_.objects().end(), kRememberedObjects)->max;
  std::set<Object> needed{*catalog_.objects().begin()};
  for (int level = 1; level <= kLastLevel; ++level) {
    if (const auto inputs = pending(level); !inputs.empty()) horizon = std::min(horizon, inputs.front().max);
    if (const auto merged = catalog_.level(level); !merged.empty()) needed.insert(merged.back());
  }
  for (const Expiry& expiry : merged_uploads(catalog_, needs_, policy_, clock_.wall_ms()))
    horizon = std::min(horizon, expiry.object.max);
  for (const Object& object : catalog_.plan(catalog_.head())) needed.insert(object);
  for (const Object& object : std::set(catalog_.objects())) {
    if (object.max >= horizon || object.level == kSnapshotLevel || needed.contains(object)) continue;
    catalog_.remove(object);
  }
  horizon_ = std::max(horizon_, horizon);
}

Result<void> Maintainer::remove_merged_uploads() {
  const std::int64_t now_ms = clock_.wall_ms();
  std::vector<Object> due;
  for (const Expiry& expiry : merged_uploads(catalog_, needs_, policy_, now_ms))
    if (expiry.at_ms <= now_ms) due.push_back(expiry.object);
  for (const Object& object : due) catalog_.remove(object);
  return due.empty() ? Result<void>() : archive_.remove(due);
}

/// Returns an object that leads from the kept state `previous`, or from nothing, to `txid`, and writes it if
/// that is needed. nullopt if objects are missing or corrupt.
Result<std::optional<Object>> Maintainer::keep(Txid txid, Txid previous) {
  for (const Object& object : catalog_.objects())
    if (object.max == txid && object.min <= previous.next() &&
        (object.level == kKeptLevel || previous == Txid(0)))
      return std::optional(object);
  // After damage, a later snapshot may still lead to it.
  for (const Txid from : {previous, Txid(0)}) {
    const std::vector<Object> plan = catalog_.plan(txid, from);
    if (plan.size() == 1 && plan.front().min == Txid(1)) return std::optional(plan.front());
    const auto written = plan.empty() ? make_error(Errc::corrupt, "") : merge_all(kKeptLevel, plan);
    if (written.has_error() && written.error().code == Errc::corrupt) continue;
    TRY(add(written));
    return std::optional(*written);
  }
  return std::optional<Object>();
}

// Before the continuous period, only one chain of objects stays, which leads through the kept restore points.
Result<void> Maintainer::expire() {
  if (head_->is_loss() || find_expired(catalog_, needs_) == expired_)
    return {};  // a loss may be the only copy
  if (horizon_ != Txid(0)) TRY(load_all());
  const Expired wanted = find_expired(catalog_, needs_);
  std::set<Object> needed;
  for (Txid previous; const Txid txid : wanted.kept) {
    if (needs_.lost.contains(txid.value())) continue;
    TRY_ASSIGN(const auto link, keep(txid, previous));
    // A listing may just have missed an object, so only the verification gives a point up.
    if (!link) expired_ = wanted;
    if (!link) return {};
    needed.insert(*link);
    previous = txid;
  }
  const std::vector<Object> uploads = catalog_.level(0);
  const bool is_all_gone = needs_.is_oldest_deleted && needed.empty() && wanted.end == catalog_.head();
  std::vector<Object> expired;
  for (const Object& object : catalog_.objects()) {
    const bool is_last_upload = object.level == 0 && object.max == uploads.back().max;  // I15
    const bool is_base = object.level == kSnapshotLevel && object.max == wanted.end;
    if (is_all_gone || (object.max <= wanted.end && !is_last_upload && !is_base && !needed.contains(object)))
      expired.push_back(object);
  }
  // A deletion's object goes last, so that the remains of an interrupted removal still count as deleted.
  std::vector<Object> last;
  for (; !expired.empty() && expired.back().max == catalog_.head(); expired.pop_back())
    last.push_back(expired.back());
  for (const std::vector<Object>& batch : {expired, last}) {
    for (const Object& object : batch) catalog_.remove(object);
    if (!batch.empty()) TRY(archive_.remove(batch));
  }
  expired_ = catalog_.empty() ? Expired() : wanted;
  if (!catalog_.empty()) return {};
  head_.reset();
  thinning_due_ms_ = kNever;
  return archive_.remove_thinning_marks(std::exchange(catalog_, {}).thinning_marks());
}

// ---- Thinning ----

/// The objects of levels 0 and 1 whose pages `merged` has.
std::vector<Object> Maintainer::replaced_by(const Object& merged) const {
  std::vector<Object> replaced;
  for (auto it = catalog_.objects().lower_bound({0, Txid(0), merged.min}); *it < merged; ++it)
    if (it->level <= 1 && it->min >= merged.min) replaced.push_back(*it);
  return replaced;
}

/// The objects of level 2 that replace some of level 1, and have not been thinned out.
std::vector<Object> Maintainer::awaiting_thinning() const {
  std::vector<Object> awaiting = catalog_.level(2);
  std::erase_if(awaiting, [this](const Object& merged) {
    return merged.max <= catalog_.thinned() ||
           std::ranges::count(replaced_by(merged), 1, &Object::level) == 0;
  });
  return awaiting;
}

// Thinning lists the whole backup, so it lets the objects of one interval of the last level accumulate.
void Maintainer::plan_thinning() {
  const std::vector<Object> awaiting = awaiting_thinning();
  thinning_due_ms_ =
      awaiting.empty() || needs_.retention_ms == 0
          ? kNever
          : awaiting.front().stored_ms + policy_.level1_retention_ms + policy_.compaction_intervals_ms.back();
}

/// The number of first objects among `replaced` that must stay, because they lead to a restore point, to a
/// pinned point or to a deletion. `merged` replaces them.
Result<std::size_t> Maintainer::count_needed(const std::vector<Object>& replaced,
                                             const Object& merged) const {
  std::vector<DatabasePoint> points(replaced.size());
  const Result<void> read = for_each_in_parallel(replaced.size(), [&](std::size_t i) -> Result<void> {
    TRY_ASSIGN(points[i], archive_.read_point(replaced[i]));
    return {};
  });
  if (read.has_error())
    return is_object_damage(read.error()) ? Result<std::size_t>(replaced.size()) : read.error();
  std::size_t needed = 0;
  for (std::size_t i = 0; i < points.size(); ++i)
    if (points[i].kind() != PointKind::change ||
        (points[i].txid != merged.max && needs_.points.contains(points[i].txid.value())))
      needed = i + 1;
  return needed;
}

Result<void> Maintainer::thin_out() {
  TRY(load_all());
  const std::int64_t now_ms = clock_.wall_ms();
  Txid thinned;
  std::vector<Object> unneeded;
  for (const Object& merged : awaiting_thinning()) {
    if (merged.stored_ms + policy_.level1_retention_ms > now_ms || merged.max.value() > needs_.thinnable)
      break;
    thinned = merged.max;
    const std::vector<Object> replaced = replaced_by(merged);
    TRY_ASSIGN(const std::size_t needed, count_needed(replaced, merged));
    unneeded.insert(unneeded.end(), replaced.begin() + static_cast<std::ptrdiff_t>(needed), replaced.end());
  }
  thinning_due_ms_ = now_ms + policy_.compaction_intervals_ms.back();
  if (thinned == Txid(0)) return {};
  const std::vector<Object> uploads = catalog_.level(0);
  std::erase_if(unneeded, [&uploads](const Object& object) {
    return object.level == 0 && object.max == uploads.back().max;
  });  // I15
  TRY(archive_.write_thinning_mark(thinned, now_ms));
  TRY(archive_.remove(unneeded));
  TRY(archive_.remove_thinning_marks(catalog_.thinning_marks()));
  return load_all();
}

Result<std::vector<Object>> Maintainer::plan_latest() {
  TRY(load_all());
  return catalog_.plan(catalog_.head());
}

Result<DatabasePoint> Maintainer::verify(const std::function<bool()>& cancelled,
                                         const FileCheck& check) const {
  const auto check_cancelled = [&cancelled](std::uint64_t, std::uint64_t) {
    return cancelled() ? Result<void>(make_error(Errc::cancelled, "the verification was cancelled"))
                       : Result<void>();
  };
  CheckedCopy copy(check);
  TRY_ASSIGN(const Replayed replayed,
             replay(archive_, {Latest{}, kVerifyParallelism, check_cancelled}, copy));
  if (!replayed.damage.empty()) return replayed.damage.front();
  TRY_ASSIGN(const std::string skipped, copy.check(replayed.point, cancelled));
  if (!skipped.empty()) LOG_WARN("{}: its checksums match, but {}", archive_.url(), skipped);
  return replayed.point;
}

}  // namespace sluice::backup
