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
constexpr std::size_t kNamedObjects = 3;           ///< in one error message
constexpr std::size_t kVerifyParallelism = 2;

}  // namespace

/// The URLs of the known objects that `listed` lacks, although retention cannot have removed them.
std::vector<std::string> Maintainer::find_missing(const Catalog& listed) const {
  // Another node may have applied retention, by a clock that is slightly ahead.
  const std::int64_t now_ms = clock_.wall_ms() + policy_.level0_retention_ms / 2;
  // After one retention period, another node may have removed a deleted database altogether.
  const std::int64_t unchanged_ms = catalog_.empty() ? 0 : catalog_.objects().rbegin()->stored_ms;
  const bool may_be_deleted = !head_ || head_->is_deletion();
  if (policy_.retention_ms != 0 &&
      now_ms - (may_be_deleted ? unchanged_ms : listed_ms_) >= policy_.retention_ms)
    return {};
  Catalog all = listed;
  for (const Object& known : catalog_.objects()) all.add(known);
  std::vector<std::string> missing;
  for (const auto& [object, expires_ms] : expiries(all, false, policy_)) {
    const bool may_be_gone = expires_ms <= now_ms || (object.level <= 1 && object.max <= listed.thinned());
    if (!listed.contains(object) && !may_be_gone) missing.push_back(archive_.url(object));
  }
  const auto is_forgotten = [this](const Object& object) {
    return object.max < horizon_ && !catalog_.contains(object);
  };
  const bool may_have_shrunk = may_have_expired(now_ms) || listed.thinned() != catalog_.thinned();
  if (!may_have_shrunk && std::cmp_less(std::ranges::count_if(listed.objects(), is_forgotten), forgotten_))
    missing.push_back(fmt::format("an object of {} before TXID {}", archive_.url(), horizon_));
  return missing;
}

Result<void> Maintainer::load_all() {
  const std::int64_t began_ms = clock_.wall_ms();
  TRY_ASSIGN(Catalog listed, archive_.list());
  std::vector<std::string> missing = find_missing(listed);
  catalog_ = std::move(listed);
  horizon_ = Txid(0);
  forgotten_ = 0;
  listed_ms_ = began_ms;
  head_.reset();
  plan_thinning();
  if (missing.empty()) return load_head();
  const std::size_t count = missing.size();
  missing.resize(std::min(count, kNamedObjects));
  return make_error(
      Errc::corrupt,
      fmt::format("{} {} missing{}", fmt::join(missing, ", "), count == 1 ? "is" : "are",
                  count > kNamedObjects ? fmt::format(", and {} more", count - kNamedObjects) : ""));
}

Result<void> Maintainer::load_uploads() {
  if (!head_) return load_all();
  TRY_ASSIGN(const Catalog uploads, archive_.list_uploads_after(head_->txid));
  for (const Object& object : uploads.objects()) catalog_.add(object);
  return catalog_.plan(catalog_.head()).empty() ? load_all() : load_head();
}

Result<void> Maintainer::load_head() {
  if (catalog_.empty() || (head_ && head_->txid == catalog_.head())) return {};
  head_.reset();
  TRY_ASSIGN(head_, archive_.read_point(*catalog_.objects().rbegin()));
  return {};
}

Result<std::int64_t> Maintainer::run() {
  // After another node has removed a deleted database, a new one uses the same TXIDs again.
  const std::int64_t now_ms = clock_.wall_ms();
  const bool may_be_replaced = (head_ && head_->is_deletion()) ||
                               (policy_.retention_ms != 0 && now_ms - listed_ms_ >= policy_.retention_ms);
  Result<void> done = may_be_replaced || may_have_expired(now_ms) ? load_all() : load_uploads();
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
  for (const Expiry& expiry : current_expiries()) due_ms = std::min(due_ms, expiry.at_ms);
  forget_old_objects();
  return due_ms;
}

Result<void> Maintainer::do_due_work() {
  if (!head_) return {};
  // The planner only produces the error that names the missing object.
  if (!head_->is_deletion() && catalog_.plan(head_->txid).empty())
    TRY(RestorePlanner(archive_, Latest{}).plan());
  // A full store refuses the merges until objects have expired.
  const Result<void> merged = merge_due_objects();
  if (merged.has_error() && merged.error().code != Errc::no_space) return merged;
  TRY(expire());
  TRY(merged);
  return thinning_due_ms_ <= clock_.wall_ms() ? thin_out() : Result<void>();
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
  // Level 1 keeps the restore points until it is thinned out, so it never merges across its interval.
  const auto may_merge = [&](const DatabasePoint& earlier, const DatabasePoint& later) {
    const std::int64_t interval_ms = policy_.compaction_intervals_ms[0];
    return earlier.page_size == later.page_size &&
           (level != 1 || (earlier.kind() == PointKind::change && later.kind() == PointKind::change &&
                           earlier.timestamp_ms / interval_ms == later.timestamp_ms / interval_ms));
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
  const std::int64_t retention_ms = policy_.retention_ms == 0 ? kNever : policy_.retention_ms;
  return snapshots.back().stored_ms + std::min(policy_.snapshot_interval_ms, retention_ms);
}

Result<void> Maintainer::snapshot() {
  const std::vector<Object> plan = catalog_.plan(catalog_.head());
  if (plan.empty()) return make_error(Errc::not_found, archive_.url() + " has changed since it was listed");
  Merge merge(archive_, plan.size());
  for (const Object& input : plan) TRY(merge.add(input));
  return add(merge.write(kSnapshotLevel));
}

// ---- Retention ----

std::vector<Expiry> Maintainer::current_expiries() const {
  if (head_ && head_->is_loss()) return {};  // the backup may be the only copy
  return expiries(catalog_, head_ && head_->is_deletion(), policy_);
}

/// True if retention may have reached a forgotten object. Each of those expires together with the first
/// object or with a snapshot, which the catalog keeps.
bool Maintainer::may_have_expired(std::int64_t now_ms) const {
  return forgotten_ != 0 && std::ranges::any_of(current_expiries(), [&](const Expiry& expiry) {
           return expiry.object.max < horizon_ && expiry.at_ms <= now_ms;
         });
}

// Keeps the memory independent of the length of the history.
void Maintainer::forget_old_objects() {
  if (catalog_.objects().size() <= kRememberedObjects) return;
  Txid horizon = std::prev(catalog_.objects().end(), kRememberedObjects)->max;
  std::set<Object> needed{*catalog_.objects().begin()};
  for (int level = 1; level <= kLastLevel; ++level) {
    if (const auto inputs = pending(level); !inputs.empty()) horizon = std::min(horizon, inputs.front().max);
    if (const auto merged = catalog_.level(level); !merged.empty()) needed.insert(merged.back());
  }
  const std::int64_t soon_ms = clock_.wall_ms() + policy_.level0_retention_ms + Policy::kMinute;
  for (const Expiry& expiry : current_expiries())
    if (expiry.object.level == 0 && expiry.at_ms <= soon_ms) horizon = std::min(horizon, expiry.object.max);
  for (const Object& object : catalog_.plan(catalog_.head())) needed.insert(object);
  for (const Object& object : std::set(catalog_.objects())) {
    if (object.max >= horizon || object.level == kSnapshotLevel || needed.contains(object)) continue;
    catalog_.remove(object);
    ++forgotten_;
  }
  horizon_ = std::max(horizon_, horizon);
}

Result<void> Maintainer::expire() {
  const std::int64_t now_ms = clock_.wall_ms();
  if (may_have_expired(now_ms)) TRY(load_all());
  std::vector<Object> expired;
  for (const Expiry& expiry : current_expiries())
    if (expiry.at_ms <= now_ms) expired.push_back(expiry.object);
  if (expired.empty()) return {};
  // A deletion's object goes last, so that the remains of an interrupted removal still count as deleted.
  std::vector<Object> last;
  for (; !expired.empty() && expired.back().max == catalog_.head(); expired.pop_back())
    last.push_back(expired.back());
  for (const std::vector<Object>& batch : {expired, last}) {
    for (const Object& object : batch) catalog_.remove(object);
    if (!batch.empty()) TRY(archive_.remove(batch));
  }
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
      awaiting.empty() || policy_.retention_ms == 0
          ? kNever
          : awaiting.front().stored_ms + policy_.level1_retention_ms + policy_.compaction_intervals_ms.back();
}

/// The number of first objects among `replaced` that must stay, because they lead to a pinned point, to a
/// deletion, or to the state at a multiple of kThinnedIntervalMs.
Result<std::size_t> Maintainer::count_needed(const std::vector<Object>& replaced) const {
  std::vector<DatabasePoint> points(replaced.size());
  const Result<void> read = for_each_in_parallel(replaced.size(), [&](std::size_t i) -> Result<void> {
    TRY_ASSIGN(points[i], archive_.read_point(replaced[i]));
    return {};
  });
  if (read.has_error())
    return is_object_damage(read.error()) ? Result<std::size_t>(replaced.size()) : read.error();
  const auto interval_of = [](std::int64_t time_ms) { return time_ms / kThinnedIntervalMs; };
  std::size_t needed = 0;
  for (std::size_t i = 0; i < points.size(); ++i) {
    const std::int64_t interval = interval_of(points[i].timestamp_ms);
    if (i != 0 && interval_of(points[i - 1].timestamp_ms) != interval) needed = i;
    // If an object spans a multiple, only its header tells that the state at that time is unknown.
    if (points[i].kind() != PointKind::change || interval_of(points[i].first_change_ms()) != interval)
      needed = i + 1;
  }
  return needed;
}

Result<void> Maintainer::thin_out() {
  TRY(load_all());
  const std::int64_t now_ms = clock_.wall_ms();
  Txid thinned;
  std::vector<Object> unneeded;
  for (const Object& merged : awaiting_thinning()) {
    if (merged.stored_ms + policy_.level1_retention_ms > now_ms) break;
    thinned = merged.max;
    const std::vector<Object> replaced = replaced_by(merged);
    TRY_ASSIGN(const std::size_t needed, count_needed(replaced));
    unneeded.insert(unneeded.end(), replaced.begin() + static_cast<std::ptrdiff_t>(needed), replaced.end());
  }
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

Result<DatabasePoint> Maintainer::verify(const std::function<bool()>& cancelled, const FileCheck& check) {
  TRY(load_all());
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
