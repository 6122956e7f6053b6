#include "backup/upload/uploader.h"

#include <algorithm>

#include "backup/archive/recovered_states.h"
#include "backup/restore/replay.h"
#include "base/check.h"
#include "base/command_text.h"
#include "base/log.h"

namespace sluice::backup {
namespace {

constexpr int kMaxConflicts = 3;
constexpr std::size_t kMaxUnreadableHeads = 16;
constexpr std::size_t kDifferenceParallelism = 4;

Error continued_elsewhere(const Archive& archive) {
  return make_error(Errc::exists, "another node has continued " + archive.url());
}

/// A change set can cover several commits.
std::string count_commits(std::uint64_t change_sets) {
  return change_sets == 0 ? "0 commits" : fmt::format("{} or more commits", change_sets);
}

}  // namespace

Result<bool> Uploader::upload(const Attributes& attributes, UploadRequest request) {
  held_by_.reset();
  if (request.snapshot) owes_snapshot_ = true;
  if (head_ && head_->uploaded) last_shared_ = head_;
  if (request.snapshot || request.check) head_.reset();
  Txid committed = std::min(collector_.committed(), request.until);
  if (committed == Txid(0) || (head_ && is_current(committed, attributes, request))) return false;
  for (int conflicts = 0;;) {
    Result<void> done = head_ ? Result<void>() : load_head(request.take_over);
    if (done.has_value()) {
      report_uploaded();
      if (is_current(committed, attributes, request)) return true;
      if (head_->uploaded.value_or(Txid(0)) < committed) {  // the upload adds commits
        TRY_ASSIGN(committed, collector_.skip_possibly_refused(committed));
      }
      done = upload_next(committed, attributes, request);
    }
    if (held_by_) return true;
    if (done.has_value()) continue;
    if (head_ && head_->uploaded) last_shared_ = head_;
    head_.reset();  // a failed write may have reached the store
    if (done.error().code != Errc::exists || ++conflicts == kMaxConflicts) return done.error();
  }
}

// A point after a deletion or a change of the page size can be restored only with the snapshot that follows
// it.
void Uploader::report_uploaded() const {
  const bool is_restorable = !needs_base_ || (head_->point && head_->point->is_deletion());
  if (context_.waiters != nullptr && head_->uploaded && is_restorable)
    context_.waiters->uploaded(database_->name(), *head_->uploaded);
}

bool Uploader::is_current(Txid committed, const Attributes& attributes, const UploadRequest& request) const {
  if (!head_->uploaded || *head_->uploaded < committed) return false;
  if (!head_->point || head_->point->is_deletion() || database_->deleted()) return true;
  if (may_lose_head() || owes_snapshot_ || (request.pin && head_->point->kind() != PointKind::pinned))
    return false;
  const auto& origin = head_->point->origin;
  if (!origin) return false;
  if (request.take_over && !origin->lineage().current()->is_same(*context_.lineage.current())) return false;
  // If another database has taken the name meanwhile, its own upload brings its permissions.
  const DatabaseState now = database_->state();
  const Attributes& stored = origin->attributes;
  const bool describes_head = attributes.identity == now.identity &&
                              (stored.identity == now.identity || now.pos.txid == *head_->uploaded);
  return !describes_head || Attributes{stored.uid, stored.gid, stored.mode, now.identity} == attributes;
}

// A process writes one object of a database at a time, so only the TXID after the end of the backup can have
// a request from its predecessor. A snapshot at the next TXID makes all later points independent of that
// object.
bool Uploader::may_lose_head() const {
  return !archive_.has_conditional_writes() && first_claimed_ != Txid(0) && head_->txid == first_claimed_;
}

// ---- Renames ----

// A point from before the rename's epoch can have a higher TXID, because a failover has discarded it.
bool Uploader::head_includes(const storage::Rename& rename, Txid txid) const {
  if (!head_ || !head_->point || relation_to(*head_->point) == storage::Relation::foreign) return false;
  const Origin& origin = *head_->point->origin;
  return origin.epoch >= rename.first.epoch && origin.log_txid >= txid;
}

bool Uploader::has_reached(const storage::Rename& rename) const {
  CHECK(rename.to == database_->name());
  return head_includes(rename, rename.first.pos.txid);
}

std::optional<storage::Rename> Uploader::first_unreleased(Txid txid) const {
  for (const storage::Rename& rename : context_.renames.of(database_->name()))
    if (rename.from == database_->name() && rename.last > released_ && rename.last < txid &&
        !head_includes(rename, rename.last.next()))
      return rename;
  return std::nullopt;
}

bool Uploader::is_first_after_rename(Txid txid) const {
  return std::ranges::any_of(context_.renames.of(database_->name()), [&](const storage::Rename& rename) {
    return rename.to == database_->name() && rename.first.pos.txid <= txid && !has_reached(rename);
  });
}

void Uploader::release(const storage::Rename& rename, std::int64_t time_ms) {
  CHECK(rename.from == database_->name());
  released_ = std::max(released_, rename.last);
  if (!is_in_future(time_ms, context_.clock.wall_ms())) not_before_ms_ = std::max(not_before_ms_, time_ms);
}

// ---- Finding the end of the backup ----

bool Uploader::has_written_head() const {
  return head_->point && head_->point->origin && head_->point->origin->cluster == context_.lineage.cluster &&
         head_->point->origin->lineage().current()->is_same(*context_.lineage.current());
}

// If another primary had continued the backup long ago, its next object could have expired already, and
// writing that TXID again would succeed. If this primary wrote the head, the next object is the other
// primary's first upload. That upload is pinned, so it stays for the retention period.
Result<bool> Uploader::is_head_confirmed() {
  const Policy& policy = context_.policy;
  const std::int64_t retention_ms =
      policy.retention_ms() == 0 ? Policy().retention_ms() : policy.retention_ms();
  const std::int64_t shortest_life_ms =
      has_written_head() ? retention_ms : std::min(policy.level0_retention_ms, retention_ms);
  const MonotonicTime now = context_.clock.now();
  if (now - head_->confirmed <= std::chrono::milliseconds(shortest_life_ms / 5)) return true;
  // Level 0 has the head, unless that is the first snapshot or the backup is damaged.
  TRY_ASSIGN(Catalog listed,
             archive_.list_uploads_after(Txid(std::max<std::uint64_t>(head_->txid.value(), 1) - 1)));
  if (listed.empty()) {
    TRY_ASSIGN(listed, archive_.list());
  }
  return listed.head() == head_->listed;
}

Result<void> Uploader::load_head(bool take_over) {
  head_.reset();
  Head head;
  head.confirmed = context_.clock.now();
  TRY_ASSIGN(const Catalog catalog, archive_.list());
  head.txid = head.listed = catalog.head();
  // The numbers of lost objects stay unused. The gap tells a restore that the states of that time are
  // unknown.
  head.txid = std::max(head.txid, Txid(context_.recorded_end(database_->name())));
  // Without any object, a later primary may have deleted the database long ago, and would begin again at 1.
  if (!catalog.empty()) head.txid = std::max(head.txid, appended_);
  std::size_t tried = 0;
  for (auto it = catalog.objects().rbegin(); it != catalog.objects().rend() && !head.point; ++it) {
    auto point = archive_.read_point(*it);
    if (point.has_value()) head.point = *point;
    if (point.has_error() && (!is_object_damage(point.error()) || ++tried == kMaxUnreadableHeads))
      return point.error();
  }
  if (head.point && head.point->origin) {
    head.checksum = head.point->origin->checksum;
  } else if (head.point && downloaded_ && downloaded_->txid == head.point->txid) {
    head.checksum = downloaded_->checksum;
  } else if (head.point) {
    TRY_ASSIGN(Downloaded downloaded, download(head.point->txid));
    head.checksum = downloaded_.emplace(std::move(downloaded)).checksum;
  }
  if (!head.point && !catalog.empty() && !take_over) TRY(refuse_unrestorable());
  bool is_discarded = false;
  if (head.point && !take_over) {
    TRY_ASSIGN(is_discarded, check_may_continue(*head.point, head.checksum));
  }
  const bool is_restorable = head.point && head.point->txid == head.txid &&
                             (head.point->is_deletion() || !catalog.plan(head.txid).empty());
  if (!is_restorable && !catalog.empty()) {
    LOG_ERROR("{}: the backup at {} lacks objects or has corrupt ones; writing a new snapshot",
              database_->name(), archive_.url());
    head.point.reset();
  }
  if (head.point && !head.point->is_deletion()) {
    TRY_ASSIGN(const bool is_shared, shares_history(*head.point, head.checksum));
    head.may_differ = !is_shared;
  }
  head_ = head;
  if (is_discarded && head.point) return keep_head();
  const Pos pos = database_->pos();
  if (const auto logged = logged_head()) {
    head_->uploaded = logged->pos.txid;
    return {};
  }
  const bool has_content = head.point && !head.point->is_deletion();
  if (!has_content && pos.checksum == kEmptyChecksum) head_->uploaded = pos.txid;
  // A restored database takes over the backup only with its first change.
  if (has_content && relation_to(*head.point) == storage::Relation::foreign)
    head_->uploaded = find_in_log(head.checksum);
  return {};
}

std::optional<Txid> Uploader::find_in_log(Checksum checksum) const {
  std::optional<Txid> found;
  const Result<void> done = database_->log().for_each(Txid(0), [&](const storage::ChangeLog::Handle& record) {
    if (record.info.pos.checksum == checksum) found = record.info.pos.txid;
    return !found;
  });
  ignore_error(done, "a damaged record only hides a match");
  const Pos pos = database_->pos();
  return found || pos.checksum != checksum ? found : pos.txid;
}

// A node that recovers the backup logs its content as TXID 1, so its first upload needs no second download.
Result<bool> Uploader::shares_history(const DatabasePoint& point, Checksum checksum) const {
  if (!point.origin) return false;
  if (relation_to(point) == storage::Relation::foreign)
    return database_->log().position_at(Txid(1)) == Pos{Txid(1), checksum}
               ? context_.was_recovered(database_->name(), checksum)
               : false;
  const auto record = database_->log().find(point.origin->log_txid);
  return record.has_error() || record->info.epoch <= point.origin->epoch;
}

// A node that was restored from the backup knows none of the backup's epochs, and its TXIDs start again.
storage::Relation Uploader::relation_to(const DatabasePoint& point) const {
  const storage::Lineage& own = context_.lineage;
  if (!point.origin || point.origin->epoch < own.epochs.front().number) return storage::Relation::foreign;
  const Origin& origin = *point.origin;
  return storage::compare(storage::log_key(database_->name()), {own, own.number(), database_->pos().txid},
                          {origin.lineage(), origin.epoch, origin.log_txid});
}

Result<bool> Uploader::check_may_continue(const DatabasePoint& point, Checksum checksum) const {
  using storage::Relation;
  const storage::Lineage& own = context_.lineage;
  const Relation relation = relation_to(point);
  if (relation == Relation::same || relation == Relation::ahead) return false;
  const bool is_elected_in_cluster = relation != Relation::foreign && !own.is_static();
  if (is_elected_in_cluster && point.origin->epoch > own.number())
    return make_error(Errc::stale_epoch, fmt::format("the primary of epoch {} writes {} now",
                                                     point.origin->epoch, archive_.url()));
  // The election has undone a deletion if this node still has the database.
  if (point.is_deletion())
    return is_elected_in_cluster && !database_->deleted() &&
           (relation == Relation::behind || point.origin->attributes.identity == database_->identity());
  // A database that was restored from the backup continues it.
  if (find_in_log(checksum)) return false;
  if (is_elected_in_cluster) return true;
  if (relation == Relation::foreign) {
    // A rename, a snapshot or retention may have removed the recovered state from the change log.
    TRY_ASSIGN(const bool was_recovered, context_.was_recovered(database_->name(), checksum));
    if (was_recovered) return false;
    TRY(refuse_unrestorable());
    if (context_.is_fenced_by_lease && point.origin && point.origin->cluster == own.cluster) return true;
  }
  return refuse_other_history(point, relation);
}

Error Uploader::refuse_other_history(const DatabasePoint& point, storage::Relation relation) const {
  const char* const cause = relation != storage::Relation::foreign ? "has commits that this node lacks"
                            : point.origin
                                ? "was last written by another node or cluster, and has other content"
                                : "was written by Litestream, and has other content";
  std::string theirs = "every commit that only the backup has";
  if (last_shared_ && last_shared_->point && last_shared_->point->origin && point.origin) {
    // Another cluster has recovered the shared point as its TXID 1.
    const Origin& shared = *last_shared_->point->origin;
    const Txid from = shared.cluster == point.origin->cluster ? shared.log_txid : Txid(1);
    if (from < point.origin->log_txid)
      theirs = count_commits(point.origin->log_txid.value() - from.value()) + " of the other writer";
  }
  if (point.origin)
    context_.on_superseded(Superseded::by_data,
                           fmt::format("the backup {} {}, as of {}; only this node has {}", archive_.url(),
                                       cause, format_utc(point.timestamp_ms), describe_own_commits()));
  return make_error(
      Errc::position,
      fmt::format(
          "the backup at {} {} (as of {}). Choose one: use another URL, which drops nothing; restore the "
          "backup, which drops {} of this node; or run {}, which drops {}. Servers "
          "that overlap in a deploy need --ephemeral",
          archive_.url(), cause, format_utc(point.timestamp_ms), describe_own_commits(),
          cited_command("sluice repair backup {}", database_->name()), theirs));
}

/// The commits that the backup lacks. After a restart, the node does not know what it has uploaded.
std::string Uploader::describe_own_commits() const {
  const std::uint64_t txid = database_->pos().txid.value();
  if (last_shared_) return count_commits(txid - last_shared_->uploaded->value());
  return fmt::format("up to {} change set(s)", txid);
}

// A new snapshot would let retention remove the only copy. The error is not Errc::position, which says that
// another cluster owns the store.
Result<void> Uploader::refuse_unrestorable() const {
  TRY_ASSIGN(const bool was_unrestorable, context_.was_recovered(database_->name(), kUnrestorable));
  if (!was_unrestorable) return {};
  return make_error(Errc::corrupt,
                    fmt::format("{} has the damaged backup that the recovery could not restore; run {} to "
                                "continue it with this node's content",
                                archive_.url(), cited_command("sluice repair backup {}", database_->name())));
}

// Objects never change, so a pinned point without pages repeats the head. Compaction then cannot merge the
// head with the next upload, which undoes its commits.
Result<void> Uploader::keep_head() {
  DatabasePoint kept = *head_->point;
  if (kept.kind() == PointKind::change) {
    kept.txid = kept.txid.next();
    kept.origin->kind = PointKind::pinned;
    ++kept.timestamp_ms;
    TRY(append(kept, PageSpool(context_.collector.tmp_dir)));
    head_->uploaded.reset();
  }
  return context_.report_discarded(database_->name(), kept);
}

std::optional<DatabaseState> Uploader::logged_head() const {
  if (!head_ || head_->may_differ) return std::nullopt;
  if (!head_->point || !head_->point->origin) return std::nullopt;
  const DatabasePoint& point = *head_->point;
  // The point's own TXID does not apply after a recovery, or after change sets that leave a deleted database
  // empty, which get no restore point.
  const Pos pos{head_->uploaded.value_or(point.origin->log_txid),
                point.is_deletion() ? kEmptyChecksum : head_->checksum};
  const DatabaseState now = database_->state();
  DatabaseState state{pos, point.origin->epoch, point.page_size, point.is_deletion() ? 0 : point.pages,
                      point.timestamp_ms};
  // Without later change sets, the head is the current state.
  state.identity = pos == now.pos ? now.identity : point.origin->attributes.identity;
  return collector_.can_read_log(state.pos) ? std::optional(state) : std::nullopt;
}

// ---- Writing ----

Result<void> Uploader::upload_next(Txid committed, const Attributes& attributes,
                                   const UploadRequest& request) {
  const PointKind last_kind = request.pin || may_lose_head() ? PointKind::pinned : PointKind::change;
  if (may_lose_head()) owes_snapshot_ = true;
  if (is_in_future(not_before_ms_, context_.clock.wall_ms())) not_before_ms_ = 0;
  const bool needs_snapshot = !head_->point || (owes_snapshot_ && !database_->deleted());
  const auto logged = needs_snapshot ? std::nullopt : logged_head();
  // The commits before a rename do not wait for its target, but only the log still has them.
  const auto rename = first_unreleased(committed);
  if (rename && (!logged || logged->pos.txid >= rename->last)) {
    held_by_ = rename;
    return {};
  }
  if (needs_snapshot) return upload_snapshot(attributes, last_kind);
  std::optional<PageSpool> spool(context_.collector.tmp_dir);
  Result<DatabaseState> state =
      logged ? collector_.read_log(*logged, rename ? rename->last : committed, false, *spool)
             : make_error(Errc::not_found, "");
  if (state.has_error() && (state.error().code == Errc::not_found || storage::is_damage(state.error()))) {
    spool.emplace(context_.collector.tmp_dir);
    state = read_difference(*spool);
    if (state.has_error() && is_object_damage(state.error())) {
      LOG_ERROR("{}: {}; writing a new snapshot", database_->name(), state.error().message);
      return upload_snapshot(attributes, last_kind);
    }
  }
  TRY(state);
  if (state->commit == 0 && head_->point->is_deletion()) {
    head_->uploaded = state->pos.txid;
    return {};
  }
  // The spool then has every page. Litestream cannot restore across a change of the page size, and the
  // objects of a deleted database may be expiring.
  const bool starts_over =
      state->commit != 0 && (head_->point->is_deletion() || state->page_size != head_->point->page_size);
  DatabasePoint point =
      state->commit == 0
          ? deletion_point(*state)
          : next_point(*state, attributes, state->pos.txid >= committed ? last_kind : PointKind::change);
  if (request.mark != 0 && point.origin && state->pos.txid == request.until && state->commit != 0 &&
      !starts_over) {
    point.origin->mark = request.mark;
    point.timestamp_ms =
        std::max(point.timestamp_ms, request.label_ms);  // a large commit has the time of its beginning
  }
  owes_snapshot_ = owes_snapshot_ || starts_over;
  needs_base_ = needs_base_ || starts_over;
  TRY(append_state(point, *spool));
  if (starts_over) TRY(write(kSnapshotLevel, Txid(1), point, *spool));
  if (starts_over) owes_snapshot_ = needs_base_ = false;
  return {};
}

/// Spools the pages that differ from the head's, which takes a download of the backup.
Result<DatabaseState> Uploader::read_difference(PageSpool& spool) {
  const DatabasePoint& point = *head_->point;
  const DatabaseState now = database_->state();
  const bool is_other_database = is_first_after_rename(now.pos.txid) &&
                                 (!point.origin || point.origin->attributes.identity != now.identity);
  if (now.commit == 0 || point.is_deletion() || now.page_size != point.page_size || is_other_database)
    return collector_.read_files(nullptr, spool);
  if (!downloaded_ || downloaded_->txid != point.txid || downloaded_->checksum != head_->checksum) {
    LOG_INFO("{}: the change log does not lead on from the backup at {}; comparing their pages",
             database_->name(), archive_.url());
    TRY_ASSIGN(Downloaded downloaded, download(point.txid));
    return collector_.read_files(downloaded_.emplace(std::move(downloaded)).pages.get(), spool);
  }
  return collector_.read_files(downloaded_->pages.get(), spool);
}

Result<Uploader::Downloaded> Uploader::download(Txid head) const {
  auto pages = std::make_unique<StoredPages>();
  const auto replayed = replay(archive_, {head, kDifferenceParallelism}, *pages);
  if (replayed.has_error())
    return replayed.error().code == Errc::position ? continued_elsewhere(archive_) : replayed.error();
  return Downloaded{head, replayed->checksum, std::move(pages)};
}

// A snapshot needs a TXID, which only an object of level 0 can claim. The first snapshot is the exception:
// every writer claims TXID 1 by creating it.
Result<void> Uploader::upload_snapshot(const Attributes& attributes, PointKind kind) {
  PageSpool all(context_.collector.tmp_dir);
  TRY_ASSIGN(const DatabaseState state, collector_.read_files(nullptr, all));
  if (state.commit == 0) {
    if (!head_->point) head_->uploaded = state.pos.txid;
    return {};
  }
  const DatabasePoint point = next_point(state, attributes, kind);
  PageSpool changes(context_.collector.tmp_dir);
  const auto logged = logged_head();
  const auto reached =
      logged ? collector_.read_log(*logged, state.pos.txid, true, changes) : make_error(Errc::not_found, "");
  owes_snapshot_ = point.txid != Txid(1);
  needs_base_ = needs_base_ || !head_->point;
  TRY(append_state(point, reached.has_value() && reached->pos == state.pos ? changes : all));
  if (owes_snapshot_) TRY(write(kSnapshotLevel, Txid(1), point, all));
  owes_snapshot_ = needs_base_ = false;
  return {};
}

// The state may belong to an earlier or a later database of this name than `current` does. Its content must
// not get the permissions of another database, so it is root's if its own are unknown.
Attributes Uploader::attributes_of(const DatabaseState& state, const Attributes& current) const {
  if (state.identity == current.identity) return current;
  const auto& previous = head_->point ? head_->point->origin : std::nullopt;
  if (previous && previous->attributes.identity == state.identity) return previous->attributes;
  if (const auto entry = context_.renames.find_entry(database_->name(), state.identity))
    return {entry->uid, entry->gid, entry->mode, state.identity};
  return {0, 0, 0600, state.identity};
}

std::int64_t Uploader::point_time(const DatabaseState& state) const {
  const std::int64_t now_ms = context_.clock.wall_ms();
  if (head_->txid == Txid(0)) return is_in_future(state.timestamp_ms, now_ms) ? now_ms : state.timestamp_ms;
  if (!head_->point) return now_ms;
  const std::int64_t previous_ms = head_->point->timestamp_ms;
  // A state that is not newer than the previous point took effect just now: by a failover, a chmod or a
  // request.
  const bool is_newer = state.timestamp_ms > previous_ms && head_->uploaded != state.pos.txid;
  const std::int64_t time_ms =
      is_newer && !is_in_future(state.timestamp_ms, now_ms) ? state.timestamp_ms : now_ms;
  // A restore searches the times, so they fall only when the clock is set back.
  return is_in_future(previous_ms, now_ms) ? time_ms : std::max(time_ms, previous_ms + 1);
}

DatabasePoint Uploader::next_point(const DatabaseState& state, const Attributes& attributes,
                                   PointKind kind) const {
  // Compaction must not move the target of a rename to a later time than the deletion of its source.
  if (kind == PointKind::change && is_first_after_rename(state.pos.txid)) kind = PointKind::pinned;
  // I15: see is_head_confirmed().
  if (kind == PointKind::change && head_->txid != Txid(0) && !has_written_head()) kind = PointKind::pinned;
  const storage::LineageEpoch& epoch = *context_.lineage.current();
  const std::int64_t time_ms = std::max(point_time(state), not_before_ms_);
  const Origin origin{
      context_.lineage.cluster,         epoch.number, epoch.id, state.pos.txid, state.pos.checksum,
      attributes_of(state, attributes), kind};
  return {head_->txid.next(), time_ms, state.page_size, state.commit, origin};
}

/// A deletion repeats the previous point's content.
DatabasePoint Uploader::deletion_point(const DatabaseState& state) const {
  const DatabasePoint& previous = *head_->point;
  const Attributes attributes = previous.origin ? previous.origin->attributes : Attributes{0, 0, 0600};
  const DatabaseState repeated{{state.pos.txid, head_->checksum},
                               state.epoch,
                               previous.page_size,
                               previous.pages,
                               state.timestamp_ms,
                               attributes.identity};
  return next_point(repeated, attributes, PointKind::deletion);
}

Result<void> Uploader::write(int level, Txid min, const DatabasePoint& point, const PageSpool& spool) const {
  const auto written =
      archive_.write(level, min, point, [&spool](ltx::Encoder& encoder) { return spool.write_to(encoder); });
  if (written.has_value() && level == 0) context_.on_appended(database_->name(), *written);
  // The maintainer may have merged the same snapshot.
  const bool is_duplicate = written.has_error() && written.error().code == Errc::exists && min != point.txid;
  return written.has_value() || is_duplicate ? Result<void>() : written.error();
}

// I17. A copy of the files can end after a rename that was recorded during the copy.
Result<void> Uploader::append_state(const DatabasePoint& point, const PageSpool& spool) {
  held_by_ = first_unreleased(point.origin->log_txid);
  if (held_by_) return make_error(Errc::busy, "it was renamed during the upload");
  TRY(context_.await_files(database_->name(), point.origin->log_txid));
  if (context_.waiters != nullptr && std::exchange(announced_, point.txid) != point.txid)
    context_.waiters->uploading(database_->name(), spool.size_bytes());
  return append(point, spool);
}

Result<void> Uploader::append(const DatabasePoint& point, const PageSpool& spool) {
  TRY_ASSIGN(const bool confirmed, is_head_confirmed());
  if (!confirmed) return continued_elsewhere(archive_);
  const MonotonicTime began = context_.clock.now();
  if (first_claimed_ == Txid(0)) first_claimed_ = point.txid;
  TRY(write(point.txid == Txid(1) ? kSnapshotLevel : 0, point.txid, point, spool));
  head_ = Head{point.txid, point, point.origin->checksum, point.origin->log_txid, began};
  appended_ = point.is_deletion() ? Txid(0) : point.txid;
  downloaded_.reset();
  return {};
}

}  // namespace sluice::backup
