#include "backup/follower.h"

#include <algorithm>
#include <sstream>

#include "backup/archive/unknown_objects.h"
#include "backup/restore/replay.h"
#include "backup/restore/tree_download.h"
#include "backup/upload_queue.h"
#include "base/log.h"
#include "base/parallel.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/local_patterns.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::backup {
namespace {

using std::chrono::milliseconds;

constexpr auto kDefaultInterval = std::chrono::seconds(1);
/// A follower is not ready once its last successful poll is two intervals and this much old.
constexpr auto kPollPatience = std::chrono::seconds(15);
constexpr auto kHeartbeatPatience = std::chrono::seconds(5);
constexpr std::size_t kRequestsPerFollowedDatabase = 4;

/// A poll ends once this many databases have failed as if the whole store were down.
constexpr std::ptrdiff_t kFailuresOfAnOutage = 8;

bool is_temporary(const Error& error) {
  return is_outage(error) || error.code == Errc::busy || error.code == Errc::position;
}

/// The latest restore point that a follower has begun to install.
struct FollowedPoint {
  std::uint64_t cluster = 0;
  std::uint64_t number = 0;
  std::int64_t time_ms = 0;
  bool operator==(const FollowedPoint&) const = default;
};

/// A store that has lost its last objects offers an earlier point, which must not take data away from this
/// node. The record is on the disk, so that this holds after a restart too.
Result<void> advance_to(const storage::Store& local, const FollowedPoint& next, const std::string& url) {
  constexpr std::uint64_t kMaxRecordBytes = 100;
  const std::string path = local.data_dir() + "/followed-point";
  TRY_ASSIGN(const Bytes record, empty_if_missing(read_file(local.fs(), path, kMaxRecordBytes)));
  FollowedPoint last;
  std::istringstream(std::string(as_text(record))) >> last.cluster >> last.number >> last.time_ms;
  if (next == last) return {};
  // A new list begins with a low number, and a clock can be set back.
  if (next.cluster == last.cluster && next.number < last.number && next.time_ms < last.time_ms)
    return make_error(Errc::corrupt,
                      fmt::format("{} has lost its restore point of {}, so this node keeps its copy", url,
                                  format_utc(last.time_ms)));
  return write_file_atomically(local.fs(), path,
                               as_bytes(fmt::format("{} {} {}\n", next.cluster, next.number, next.time_ms)));
}

/// Passes a replay to a replica as a snapshot, which verifies the checksum of the whole database.
class SnapshotFeeder final : public PageConsumer {
 public:
  explicit SnapshotFeeder(storage::ReplicaDatabase& database) : database_(database) {}

  Result<std::optional<ltx::Decoder::Progress>> begin(const RestorePlan& plan) override {
    origin_ = plan.point.origin;
    TRY(database_.begin_snapshot(plan.point.page_size, plan.point.pages));
    return checksums_.begin(plan);
  }
  Result<void> page(Pgno pgno, ByteView content) override {
    if (!origin_) TRY(checksums_.page(pgno, content));
    return database_.snapshot_page(pgno, content);
  }
  Result<Checksum> end() override { return origin_ ? origin_->checksum : checksums_.end(); }

 private:
  storage::ReplicaDatabase& database_;
  std::optional<Origin> origin_;
  ChecksumTable checksums_;  ///< for a point of Litestream, which records no checksum
};

Result<void> install_point(const Archive& archive, const ReplayOptions& options,
                           storage::ReplicaDatabase& database) {
  SnapshotFeeder feeder(database);
  const auto replayed = replay(archive, options, feeder);
  if (replayed.has_error()) database.abort_snapshot();
  TRY(replayed);
  const DatabasePoint& point = replayed->point;
  return database.finish_snapshot({{point.txid, replayed->checksum},
                                   Epoch(0),
                                   point.page_size,
                                   point.pages,
                                   point.timestamp_ms,
                                   point.origin ? point.origin->attributes.identity : DatabaseId()});
}

bool has_rights(const storage::ManifestEntry& entry, const Attributes& attributes) {
  return entry.uid == attributes.uid && entry.gid == attributes.gid && entry.mode == attributes.mode;
}

}  // namespace

Result<void> Follower::check_may_follow(const storage::Store& local) {
  if (local.last_role() != storage::Role::primary && local.epochs().promised() == Epoch(0) &&
      local.epochs().lineage()->current() == nullptr)
    return {};
  return make_error(
      Errc::invalid_argument,
      local.data_dir() +
          " belongs to a node of a cluster, and --follow would overwrite its data; use an empty "
          "data directory");
}

Follower::Follower(storage::Store& local, storage::Replica& replica, std::unique_ptr<ObjectStore> remote,
                   Options options)
    : local_(local),
      replica_(replica),
      remote_(std::move(remote)),
      options_(std::move(options)),
      interval_(options_.interval != Duration::zero() ? options_.interval : kDefaultInterval) {
  scheduler_.schedule("", monotonic_now());
}

void Follower::stop() {
  scheduler_.stop();
  remote_->cancel();
  scheduler_.join();
}

void Follower::fetch_again(const std::string& name) {
  MutexLock lock(mutex_);
  damaged_.insert(name);
  scheduler_.schedule("", monotonic_now());
}

Result<void> Follower::check_barrier(const BarrierToken& token) {
  const MutexLock lock(mutex_);
  const bool has_primary = polled_ && token.has_same_primary(reached_);
  if (has_primary && token.watermark <= reached_.watermark) {
    if (failures_.empty()) return {};
    const auto& [name, failure] = *failures_.begin();
    return make_error(Errc::unavailable, with_context(name, failure.error).message);
  }
  if (std::exchange(asked_, token) != token) scheduler_.schedule("", asked_at_ = monotonic_now());
  if (!polled_ || *polled_ < asked_at_)
    return make_error(Errc::unavailable, error_.empty() ? "this node has not read the backup yet" : error_);
  if (!has_primary && reached_.watermark.epoch != 0)
    return make_error(Errc::stale_epoch,
                      "another primary has written this node's backup last; take a new token");
  return make_error(Errc::unavailable,
                    "this node's backup does not confirm that token; take one from POST /v1/backup/barrier");
}

FollowerStatus Follower::status() const {
  const MonotonicTime now = monotonic_now();
  const auto age_ms = [now](MonotonicTime then) { return (now - then) / milliseconds(1); };
  MutexLock lock(mutex_);
  FollowerStatus status{remote_->url(), std::nullopt, error_, {}, remote_->requests()};
  if (!polled_) {
    if (error_.empty()) status.stale = "the first download has not finished";
    return status;
  }
  std::int64_t lag_ms = age_ms(*polled_) + (heartbeat_ ? heartbeat_->lag_ms : 0);
  if (now - *polled_ <= 2 * interval_ + kPollPatience) {
    status.stale.clear();
  } else if (error_.empty()) {
    status.stale = fmt::format("the last poll that has finished began {} s ago", age_ms(*polled_) / 1000);
  }
  for (const auto& [name, failure] : failures_) {
    lag_ms = std::max(lag_ms, age_ms(failure.since));
    status.problems.push_back((name.empty() ? "a file" : name) +
                              " is not up to date: " + failure.error.message);
  }
  if (is_overdue_) {
    lag_ms = std::max(lag_ms, age_ms(heartbeat_at_));
    status.problems.push_back("no primary has written the backup since " + format_utc(heartbeat_->time_ms));
  } else if (heartbeat_ && heartbeat_->lag_ms > heartbeat_->interval_ms) {
    status.problems.push_back(
        fmt::format("the primary's uploads are {} s behind", heartbeat_->lag_ms / 1000));
  }
  status.lag_ms = lag_ms;
  return status;
}

void Follower::run() {
  const MonotonicTime began = monotonic_now();
  const Result<void> done = poll();
  if (done.has_error() && done.error().code == Errc::cancelled) return;
  MutexLock lock(mutex_);
  if (done.has_error() && error_.empty())
    LOG_ERROR("cannot follow {}, so this node's data grows old: {}", remote_->url(), done.error().message);
  if (done.has_value() && (!polled_ || !error_.empty())) LOG_INFO("caught up with {}", remote_->url());
  error_ = done.has_error() ? done.error().message : "";
  if (done.has_value()) std::tie(polled_, reached_) = std::tuple(began, barrier_);
  scheduler_.schedule(
      "", began + (done.has_value() ? interval_ : std::max<Duration>(interval_, kDefaultInterval)));
}

Result<void> Follower::poll() {
  TRY(read_heartbeat());  // first, because it vouches only for the objects that precede it
  TRY_ASSIGN(const History history, read_history(*remote_, nullptr, &history_));
  TRY(choose_point(history));
  TRY_ASSIGN(Changes changes, find_changes(history.heads));
  TRY(update_tree(changes));  // I18: the files come before the commits that refer to them
  // A hidden database gets its permissions afterwards, and a removed one frees the names of its side files.
  const bool updates_tree_again = std::ranges::any_of(changes, [&](const auto& change) {
    return !change.second.point || listed_at(change.first, changes) != storage::ListedAt();
  });
  // I17: the target of a rename comes before the deletion of its source, unless that is in its way.
  for (const bool with_content : {true, false, true}) TRY(install_all(changes, with_content));
  if (updates_tree_again) {
    installed_tree_.reset();
    TRY(update_tree(changes));
  }
  MutexLock lock(mutex_);
  for (const auto& [name, failure] : failures_)
    if (!polled_ && is_temporary(failure.error)) return with_context(name, failure.error);
  return {};
}

Result<void> Follower::read_heartbeat() {
  TRY_ASSIGN(const std::optional<Heartbeat> heartbeat, backup::read_heartbeat(*remote_));
  barrier_ = heartbeat ? heartbeat->barrier : BarrierToken();
  MutexLock lock(mutex_);
  const MonotonicTime now = monotonic_now();
  // Only the age of the first heartbeat depends on the primary's clock.
  if (heartbeat && !heartbeat_)
    heartbeat_at_ =
        now - milliseconds(std::max<std::int64_t>(local_.clock().wall_ms() - heartbeat->time_ms, 0));
  if (heartbeat && heartbeat_ && heartbeat->time_ms != heartbeat_->time_ms) heartbeat_at_ = now;
  if (heartbeat) heartbeat_ = heartbeat;
  const bool is_overdue =
      heartbeat_ && now - heartbeat_at_ > 2 * milliseconds(heartbeat_->interval_ms) + kHeartbeatPatience;
  if (!std::exchange(is_overdue_, is_overdue) && is_overdue)
    LOG_WARN("no primary has written {} since {}", remote_->url(), format_utc(heartbeat_->time_ms));
  return {};
}

/// Sets versions_ and tree_. A wrong URL or an emptied bucket has no point, so it changes nothing here.
Result<void> Follower::choose_point(const History& history) {
  const RestorePoint* const point = history.latest();
  if (point == nullptr) {
    TRY_ASSIGN(const auto archives, find_archives(*remote_));
    if (!archives.empty())
      return make_error(Errc::not_found, "the backup has no restore point yet; start the primary");
    TRY(refuse_unknown_objects(*remote_, {}, [](const std::string&) { return false; }));
    return make_error(Errc::not_found, "there is no backup at this URL; correct it, or start the primary");
  }
  if (!history.damage.empty()) return make_error(Errc::corrupt, history.damage);
  TRY(advance_to(local_, {history.cluster, point->number, point->time_ms}, remote_->url()));
  versions_ = history.versions_at(*point);

  // Another writer may have begun another backup at this URL, with the same numbers.
  const std::pair writer(history.cluster, history.epoch);
  bool compares_files = std::exchange(writer_, writer) != writer;
  if (compares_files) installed_.clear();
  compares_files = compares_files || is_due("");
  {
    MutexLock lock(mutex_);
    for (const std::string& name : damaged_) installed_.erase(name);
    compares_files = damaged_.erase("") != 0 || compares_files;
  }
  if (compares_files) installed_tree_.reset();
  const auto files = versions_.find("");
  if (compares_files || files == versions_.end()) tree_ = {};
  if (files != versions_.end()) TRY(read_tree_version(*remote_, files->second.id, tree_));
  return tree_.damage ? Result<void>(*tree_.damage) : Result<void>();
}

Result<Follower::Changes> Follower::find_changes(const Heads& heads) {
  const auto is_followed = [this](const std::string& name) {
    return versions_.contains(name) && options_.is_wanted(name, false);
  };
  Changes changes;
  for (const auto& database : local_.list())
    if (!database->deleted() && !is_followed(database->name())) changes[database->name()];
  {
    MutexLock lock(mutex_);
    std::erase_if(failures_, [&](const auto& failure) {
      return !failure.first.empty() && !is_followed(failure.first) && !changes.contains(failure.first);
    });
  }
  std::vector<std::pair<std::string, Txid>> behind;
  for (const auto& [name, version] : versions_) {
    if (name.empty() || !is_followed(name)) continue;
    if (const auto own = installed_.find(name); own != installed_.end() && own->second == Txid(version.id))
      continue;
    installed_.erase(name);
    if (!is_due(name)) continue;
    if (version.has_content())
      behind.emplace_back(name, version.id);
    else
      TRY(record_outcome(name, make_error(Errc::not_found, "the primary has not backed it up")));
  }
  std::vector<std::optional<Change>> found(behind.size());
  TRY(for_each_request(behind.size(), [&](std::size_t i) -> Result<void> {
    auto change = find_change(behind[i].first, behind[i].second, heads);
    if (change.has_error()) return record_outcome(behind[i].first, change.error());
    found[i] = std::move(*change);
    return {};
  }));
  for (std::size_t i = 0; i < behind.size(); ++i)
    if (std::optional<Change>& change = found[i]) changes.emplace(behind[i].first, std::move(*change));
  return changes;
}

// The uploads after the local copy take one short listing, whereas a plan lists all objects of the database.
Result<Follower::Change> Follower::find_change(const std::string& name, Txid txid, const Heads& heads) const {
  const Archive archive(*remote_, name);
  Change change;
  if (const auto own = local_.find(name); own != nullptr && !own->deleted() && own->pos().txid < txid) {
    const Txid from = own->pos().txid;
    TRY_ASSIGN(const Catalog later, archive.list_uploads_after(from));
    change.uploads = later.level(0);
    std::erase_if(change.uploads, [txid](const Object& upload) { return upload.max > txid; });
    if (change.uploads.size() != txid.value() - from.value()) change.uploads.clear();
  }
  if (const auto head = heads.find(name); head != heads.end() && head->second.txid == txid) {
    change.point = head->second;
  } else if (!change.uploads.empty()) {
    TRY_ASSIGN(change.point, archive.read_point(change.uploads.back()));
  } else {
    TRY_ASSIGN(const RestorePlan plan, RestorePlanner(archive, Recorded{txid}).plan());
    change.point = plan.point;
  }
  return change;
}

bool Follower::opens_directory_above(const std::string& name) const {
  return std::ranges::any_of(storage::directories_above(name), [this](const std::string& path) {
    const auto next = tree_.entries.find(path);
    const storage::ManifestEntry own = local_.manifest().find(path);
    return next != tree_.entries.end() && own.type == storage::EntryType::directory &&
           storage::may_grant_more(next->second, own);
  });
}

// I13: another user's database may have taken the name, or the database may have more readers now. Then its
// entry must not describe this node's copy, which only its owner can open meanwhile. The point's TXID can be
// lower than the copy's, so the entry loses this position once the point is installed.
storage::ListedAt Follower::listed_at(const std::string& name, const Changes& changes) const {
  const auto own = local_.find(name);
  if (own == nullptr || own->deleted()) return {};
  const storage::ManifestEntry entry = local_.manifest().find(name);
  bool is_hidden = entry.listed_at != storage::ListedAt() || opens_directory_above(name);
  const auto change = changes.find(name);
  if (change == changes.end()) {
    const MutexLock lock(mutex_);
    return is_hidden && failures_.contains(name) ? storage::ListedAt{Epoch(0), Txid(INT64_MAX)}
                                                 : storage::ListedAt();
  }
  const std::optional<DatabasePoint>& point = change->second.point;
  if (!point) return {};
  if (point->origin) {
    const Attributes& next = point->origin->attributes;
    const bool is_same_database = next.identity == own->identity();
    if (is_same_database && point->origin->checksum == own->pos().checksum) return {};
    is_hidden = is_hidden || (is_same_database ? storage::may_grant_more(database_entry(next), entry)
                                               : !has_rights(entry, next));
  }
  return is_hidden ? storage::ListedAt{Epoch(0), std::max(point->txid, own->pos().txid.next())}
                   : storage::ListedAt();
}

/// The manifest that this node has once `changes` are installed.
storage::ManifestEntries Follower::wanted_entries(const Changes& changes) const {
  using storage::EntryType;
  storage::ManifestEntries entries;
  for (const auto& [path, entry] : tree_.entries)
    if (path.empty() || options_.is_wanted(path, entry.type == EntryType::directory))
      entries.emplace(path, entry);
  std::erase_if(entries, [this](const auto& one) {
    const std::string database = one.second.is_file() ? storage::side_file_base(one.first) : "";
    return !database.empty() && (versions_.contains(database) || local_.is_logged(database));
  });
  for (auto& [path, entry] : entries) {  // a version without a sequence number would go to lost+found
    if (entry.is_file()) entry.file.sequence = std::max<std::uint64_t>(entry.file.sequence, 1);
    entry.file.is_open = entry.file.is_found = false;
  }
  std::map<std::string, std::optional<Attributes>> databases;
  local_.manifest().for_each([&](const std::string& path, const storage::ManifestEntry& own) {
    if (own.type == EntryType::database && versions_.contains(path))
      databases[path] = Attributes{own.uid, own.gid, own.mode};
  });
  for (const auto& [name, change] : changes) {
    const auto& point = change.point;
    databases[name] = point && point->origin ? std::optional(point->origin->attributes) : std::nullopt;
    if (!point) databases.erase(name);
  }
  add_databases(entries, databases, local_);
  for (auto& [path, entry] : entries)
    if (entry.type == EntryType::database) entry.listed_at = listed_at(path, changes);
  return entries;
}

Result<void> Follower::update_tree(const Changes& changes) {
  storage::Manifest& manifest = local_.manifest();
  const auto changes_entry = [&manifest](const auto& change) {
    const std::optional<DatabasePoint>& point = change.second.point;
    const storage::ManifestEntry own = manifest.find(change.first);
    if (!point || own.type != storage::EntryType::database)
      return point || own.type == storage::EntryType::database;
    return own.listed_at != storage::ListedAt() ||
           (point->origin && !has_rights(own, point->origin->attributes));
  };
  if (installed_tree_ == tree_.identity() && std::ranges::none_of(changes, changes_entry)) return {};
  installed_tree_.reset();
  const storage::ManifestEntries wanted = wanted_entries(changes);
  storage::ManifestUpdate update{
      {Epoch(0), manifest.version().sequence + 1}, false, manifest.difference({{}, true, wanted})};
  if (!wanted.contains("")) update.entries.erase("");
  TRY_ASSIGN(const std::vector<Error> damage,
             download_files(*remote_, tree_, local_, update.entries, [](std::size_t) {}));
  for (auto& [path, entry] : update.entries)
    if (entry.is_file()) entry.file = wanted.at(path).file;
  // The update has each file that this node still lacks, and reports it again if it fails.
  for (const auto& [path, problem] : local_.files().problems())
    if (problem.is_lacking) local_.files().clear_problem(path);
  TRY(replica_.apply_manifest(update, Epoch(0)));
  TRY(replica_.sync_manifest());
  if (local_.files().lacks_files())
    return make_error(Errc::no_space, "this node cannot store a file; see `sluice status`");
  installed_tree_ = tree_.identity();
  return record_outcome("", damage.empty() ? Result<void>() : damage.front());
}

static bool is_below_database(const storage::Store& store, std::string path) {
  while (!(path = storage::manifest_parent(path)).empty())
    if (const auto database = store.find(path); database != nullptr && !database->deleted()) return true;
  return false;
}

// Takes the changes that it attempts out of `changes`.
Result<void> Follower::install_all(Changes& changes, bool with_content) {
  std::vector<const Changes::value_type*> due;
  for (const auto& change : changes)
    if (change.second.point.has_value() == with_content && !is_below_database(local_, change.first))
      due.push_back(&change);
  std::vector<Result<void>> outcomes(due.size(), make_error(Errc::cancelled, ""));
  const Result<void> done = for_each_in_parallel(due.size(), [&](std::size_t i) {
    outcomes[i] = install(due[i]->first, due[i]->second);
    if (with_content && outcomes[i].has_error() && outcomes[i].error().code == Errc::position)
      ignore_error(install_compacted(due[i]->first, due[i]->second.point->txid),
                   "the follower tries again later");
    return record_outcome(due[i]->first, outcomes[i]);
  });
  for (std::size_t i = 0; i < due.size(); ++i) {
    const auto& [name, change] = *due[i];
    installed_.erase(name);
    if (outcomes[i].has_value() && change.point) installed_[name] = change.point->txid;
    changes.erase(changes.find(name));
  }
  return done;
}

Result<void> Follower::install(const std::string& name, const Change& change) {
  TRY_ASSIGN(const auto database, replica_.database(name));
  if (!change.point) {
    const DatabaseState own = local_.find(name)->state();
    TRY(database->begin_snapshot(own.page_size, 0));
    return database->finish_snapshot({{own.pos.txid.next(), kEmptyChecksum},
                                      Epoch(0),
                                      own.page_size,
                                      0,
                                      local_.clock().wall_ms(),
                                      own.identity});
  }
  const DatabasePoint& point = *change.point;
  const Pos from = database->logged();
  bool has_base = point.origin && from.checksum != kEmptyChecksum;
  {
    MutexLock lock(mutex_);
    has_base = has_base && !damaged_.contains(name);
  }
  if (has_base && from == Pos{point.txid, point.origin->checksum}) return {};
  const Archive archive(*remote_, name);
  ReplayOptions options{point.txid, kRequestsPerFollowedDatabase};
  if (has_base && from.txid < point.txid) {
    ReplayOptions later = options;
    later.after = from.txid;
    if (!change.uploads.empty()) later.first_plan = {point, change.uploads};
    // The checksum fails if the local copy has another history, or is damaged.
    const Result<void> continued = install_point(archive, later, *database);
    if (continued.has_value() || continued.error().code != Errc::corrupt) return continued;
    LOG_WARN("{}; downloading the whole database", continued.error().message);
  }
  TRY(install_point(archive, options, *database));
  MutexLock lock(mutex_);
  damaged_.erase(name);
  return {};
}

/// Compaction has removed the version `txid` during its download. Installs the last earlier one that will
/// stay, so that the next attempt is short. A later one could refer to files that this node lacks (I18).
Result<void> Follower::install_compacted(const std::string& name, Txid txid) {
  const Archive archive(*remote_, name);
  TRY_ASSIGN(const Catalog catalog, archive.list());
  TRY_ASSIGN(const auto database, replica_.database(name));
  std::vector<Object> points = catalog.points();
  std::erase_if(points, [&](const Object& point) {
    return point.level == 0 || point.max >= txid || point.max <= database->logged().txid;
  });
  if (points.empty()) return {};
  TRY_ASSIGN(const DatabasePoint point, archive.read_point(points.back()));
  return point.is_deletion() ? Result<void>() : install(name, {point});
}

/// After a failure, true once it is time to retry. Otherwise true for a database, and false for the ordinary
/// files, which have the empty name.
bool Follower::is_due(const std::string& name) const {
  MutexLock lock(mutex_);
  const auto failure = failures_.find(name);
  return failure == failures_.end() ? !name.empty() : failure->second.retry <= monotonic_now();
}

Result<void> Follower::record_outcome(const std::string& name, const Result<void>& outcome) {
  MutexLock lock(mutex_);
  if (outcome.has_value()) {
    failures_.erase(name);
    return {};
  }
  const Error& error = outcome.error();
  const bool may_concern_one = is_object_damage(error) || is_temporary(error) ||
                               error.code == Errc::unsupported || error.code == Errc::invalid_argument;
  if (!may_concern_one || error.code == Errc::cancelled) return with_context(name, error);
  Failure& failure = failures_[name];
  if (failure.count == 0) {
    LOG_WARN("{} is not up to date: {}", name.empty() ? "a file" : name, error.message);
    // After a restart, only the time of its last change is known.
    const auto own = local_.find(name);
    const std::int64_t age_ms =
        own != nullptr && !own->deleted() ? local_.clock().wall_ms() - own->timestamp_ms() : 0;
    failure.since = polled_.value_or(monotonic_now() - milliseconds(age_ms));
  }
  failure.error = error;
  failure.retry = deadline_in(retry_delay(error, failure.count++));
  const auto outages =
      std::ranges::count_if(failures_, [](const auto& one) { return is_outage(one.second.error); });
  return is_outage(error) && outages >= kFailuresOfAnOutage ? with_context(name, error) : Result<void>();
}

}  // namespace sluice::backup
