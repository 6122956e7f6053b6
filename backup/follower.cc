#include "backup/follower.h"

#include <algorithm>

#include "backup/archive/unknown_objects.h"
#include "backup/restore/replay.h"
#include "backup/restore/tree_download.h"
#include "backup/upload_queue.h"
#include "base/log.h"
#include "base/parallel.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::backup {
namespace {

using std::chrono::milliseconds;

constexpr auto kShortestDefaultPause = std::chrono::seconds(1);
/// The default interval keeps an idle follower at ten requests a second, because stores charge for each.
constexpr auto kPausePerDatabase = milliseconds(100);
/// A follower is not ready once its last successful poll is two intervals and this much old.
constexpr auto kPollPatience = std::chrono::seconds(15);
constexpr auto kHeartbeatPatience = std::chrono::seconds(5);
constexpr std::size_t kRequestsPerFollowedDatabase = 4;

/// A poll ends once this many databases have failed as if the whole store were down.
constexpr std::ptrdiff_t kFailuresOfAnOutage = 8;

bool is_temporary(const Error& error) {
  return is_outage(error) || error.code == Errc::busy || error.code == Errc::position;
}

bool is_same_object(const Object& a, const Object& b) {
  return a.level == b.level && a.max == b.max && a.size == b.size && a.stored_ms == b.stored_ms;
}

Error lost_objects(const std::string& url) {
  return make_error(Errc::corrupt, url + " has lost objects, so this node keeps its copy");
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
    : local_(local), replica_(replica), remote_(std::move(remote)), options_(std::move(options)) {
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
  if (now - *polled_ <= 2 * pause_ + kPollPatience) {
    status.stale.clear();
  } else if (error_.empty()) {
    status.stale = fmt::format("the last poll that has finished began {} s ago", age_ms(*polled_) / 1000);
  }
  for (const auto& [name, failure] : failures_) {
    lag_ms = std::max(lag_ms, age_ms(failure.since));
    status.problems.push_back((name.empty() ? "a file" : name) +
                              " is not up to date: " + failure.error.message);
  }
  if (heartbeat_ && !heartbeat_->excluded.patterns.empty())
    for (const auto& database : local_.list())
      if (!database->deleted() && heartbeat_->excluded.matches(database->name()))
        status.problems.push_back(database->name() +
                                  " is not up to date: the primary's --backup-exclude matches it");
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
  pause_ = options_.interval != Duration::zero()
               ? options_.interval
               : std::max<Duration>(kShortestDefaultPause, kPausePerDatabase * (std::ssize(installed_) + 4));
  scheduler_.schedule(
      "", began + (done.has_value() ? pause_ : std::max<Duration>(pause_, kShortestDefaultPause)));
}

Result<void> Follower::poll() {
  // The heartbeat comes first, because it vouches only for the objects that precede it.
  TRY_ASSIGN(const std::optional<Heartbeat> heartbeat, read_heartbeat(*remote_));
  inventory_ = heartbeat ? std::optional(heartbeat->inventory) : std::nullopt;
  barrier_ = heartbeat ? heartbeat->barrier : BarrierToken();
  {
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
    for (const std::string& name : damaged_) installed_.erase(name);
    if (damaged_.erase("") != 0) installed_tree_.reset();
  }

  TRY_ASSIGN(Changes changes, find_changes());
  const auto is_removal = [](const auto& change) { return !change.second.head.has_content(); };
  // I17: the target of a rename is uploaded before the deletion of its source, but may have been read
  // earlier.
  if (std::ranges::any_of(changes, is_removal)) {
    TRY_ASSIGN(Changes later, find_changes());
    std::erase_if(later, is_removal);
    later.merge(changes);
    changes = std::move(later);
  }

  // I18: the tree is read after the restore points, so that it has the files of their commits.
  TRY(read_latest_tree());
  TRY(update_tree(changes));
  const bool has_successors = std::ranges::any_of(
      changes, [&](const auto& change) { return listed_at(change.first, changes) != storage::ListedAt(); });
  // I17: the target of a rename comes before the deletion of its source, unless that is in its way.
  for (const bool with_content : {true, false, true}) TRY(install_all(changes, with_content));
  if (has_successors) {
    installed_tree_.reset();
    TRY(update_tree(changes));
  }
  MutexLock lock(mutex_);
  for (const auto& [name, failure] : failures_)
    if (!polled_ && is_temporary(failure.error)) return with_context(name, failure.error);
  return {};
}

// A wrong URL, an emptied bucket or the loss of the last points must not take this node's files away.
Result<void> Follower::read_latest_tree() {
  TRY(read_tree(*remote_, kLatestTree, tree_, inventory_.value_or(Inventory())));
  if (tree_.damage) return *tree_.damage;
  if (tree_.points == 0 && installed_tree_ != tree_.last_read) {
    TRY_ASSIGN(const auto archives, find_archives(*remote_));
    if (archives.empty()) {
      TRY(refuse_unknown_objects(*remote_, {}, [](const std::string&) { return false; }));
      return make_error(Errc::not_found, "there is no backup at this URL; correct it, or start the primary");
    }
    if (!inventory_ && local_.manifest().file_count() != 0)
      return lost_objects(remote_->url() + "/" + kTreeDirectory);
  }
  // The inventory can be a minute old.
  if (newest_tree_) {
    const auto& [identity, origin] = *newest_tree_;
    const TreeOrigin& now = tree_.origin;
    if (now.cluster == origin.cluster && tree_.identity() < identity &&
        std::pair(now.epoch, now.sequence) < std::pair(origin.epoch, origin.sequence))
      return lost_objects(remote_->url() + "/" + kTreeDirectory);
  }
  newest_tree_.emplace(tree_.identity(), tree_.origin);
  return {};
}

Result<Follower::Changes> Follower::find_changes() {
  TRY_ASSIGN(const std::set<std::string> found, find_names());
  const std::vector<std::string> names(found.begin(), found.end());
  std::vector<std::optional<Change>> found_changes(names.size());
  TRY(for_each_request(names.size(), [&](std::size_t i) -> Result<void> {
    if (!is_due(names[i])) return {};
    auto change = find_change(names[i]);
    if (change.has_value()) found_changes[i] = std::move(*change);
    return found_changes[i] ? Result<void>()
                            : record_outcome(names[i], change.has_value() ? Result<void>() : change.error());
  }));
  Changes changes;
  for (std::size_t i = 0; i < names.size(); ++i)
    if (found_changes[i]) changes.emplace(names[i], std::move(*found_changes[i]));
  return changes;
}

/// The wanted databases of the store, and those of this node.
Result<std::set<std::string>> Follower::find_names() {
  TRY_ASSIGN(const auto found, find_archives(*remote_, [this](const std::string& path) {
               // A directory can take the name of a deleted database.
               const auto entry = tree_.entries.find(path);
               const bool is_directory =
                   entry != tree_.entries.end() && entry->second.type == storage::EntryType::directory;
               return (!is_directory && (installed_.contains(path) || unwanted_.contains(path))) ||
                      !(options_.is_wanted(path, false) || options_.is_wanted(path, true));
             }));
  std::set<std::string> names;
  for (const std::string& name : found) (options_.is_wanted(name, false) ? names : unwanted_).insert(name);
  for (const auto& [name, head] : inventory_.value_or(Inventory()))
    if (!name.empty() && options_.is_wanted(name, false)) names.insert(name);
  for (const auto& [name, head] : installed_) names.insert(name);
  for (const auto& database : local_.list())
    if (!database->deleted()) names.insert(database->name());
  MutexLock lock(mutex_);
  std::erase_if(failures_, [&](const auto& failure) {
    return !failure.first.empty() && !names.contains(failure.first);
  });
  return names;
}

// Retention always leaves the last upload, so one short listing shows whether there is a change.
Result<std::optional<Follower::Change>> Follower::find_change(const std::string& name) const {
  static const Inventory kNoInventory;
  const Archive archive(*remote_, name, inventory_ ? *inventory_ : kNoInventory);
  const auto installed = installed_.find(name);
  const Object known =
      installed != installed_.end() ? installed->second.object : Object{kSnapshotLevel, {}, {}};
  Change change;
  if (known.level == 0) {
    TRY_ASSIGN(const Catalog uploads, archive.list_uploads_after(Txid(known.max.value() - 1)));
    const std::vector<Object> objects = uploads.level(0);
    if (!objects.empty() && is_same_object(objects.front(), known) &&
        uploads.head().value() - known.max.value() == objects.size() - 1)
      change = {{objects.back(), {}}, {objects.begin() + 1, objects.end()}};
  }
  if (change.head.object.max == Txid(0)) {
    TRY_ASSIGN(const Catalog catalog, archive.list());
    if (catalog.empty()) return find_removal(name, archive);
    change.head.object = catalog.points().back();
  }
  if (change.head.object.max < archive.recorded_head().value_or(Txid(0))) return lost_objects(archive.url());
  if (is_same_object(change.head.object, known)) return std::optional<Change>();
  TRY_ASSIGN(change.head.point, archive.read_point(change.head.object));
  if (goes_back(name, change.head.point)) return lost_objects(archive.url());
  return std::optional(change);
}

/// For a database without objects. Retention removes those of a deleted one, but only the inventory can show
/// that this is the cause.
Result<std::optional<Follower::Change>> Follower::find_removal(const std::string& name,
                                                               const Archive& archive) const {
  const auto own = local_.find(name);
  const bool has_copy = own != nullptr && !own->deleted();
  if (archive.recorded_head() == Txid(kNotUploaded) && !has_copy) return std::optional<Change>();
  if (archive.recorded_head() || (has_copy && !inventory_)) return lost_objects(archive.url());
  return std::optional(Change());
}

/// True if `point` is an earlier state of the database that this node has. The inventory can be a minute old.
bool Follower::goes_back(const std::string& name, const DatabasePoint& point) const {
  const auto own = local_.find(name);
  if (own == nullptr || own->deleted()) return false;
  const DatabaseState state = own->state();
  const bool is_other_database = point.origin && point.origin->attributes.identity != state.identity;
  const bool has_same_content = point.origin && point.origin->checksum == state.pos.checksum;
  const bool is_older = point.txid < state.pos.txid && point.timestamp_ms < state.timestamp_ms;
  return is_older && !is_other_database && !has_same_content;
}

// I13: another user's database may have taken the name, or the database may have more readers now. Then its
// entry must not describe this node's copy. The point's TXID can be lower, so the entry loses this position
// once the point is installed.
storage::ListedAt Follower::listed_at(const std::string& name, const Changes& changes) const {
  const auto own = local_.find(name);
  if (own == nullptr || own->deleted()) return {};
  const storage::ManifestEntry entry = local_.manifest().find(name);
  const auto change = changes.find(name);
  if (change == changes.end()) {
    const MutexLock lock(mutex_);
    return failures_.contains(name) ? entry.listed_at : storage::ListedAt();
  }
  const DatabasePoint& point = change->second.head.point;
  if (!point.origin) return {};
  const Attributes& next = point.origin->attributes;
  const bool is_same_database = next.identity == own->identity();
  if (is_same_database && point.origin->checksum == own->pos().checksum) return {};
  if (is_same_database ? !storage::may_grant_more(database_entry(next), entry) : has_rights(entry, next))
    return entry.listed_at;
  return {Epoch(0), std::max(point.txid, own->pos().txid.next())};
}

/// The manifest that this node has once `changes` are installed.
storage::ManifestEntries Follower::wanted_entries(const Changes& changes) const {
  using storage::EntryType;
  storage::ManifestEntries entries;
  for (const auto& [path, entry] : tree_.entries)
    if (path.empty() || options_.is_wanted(path, entry.type == EntryType::directory))
      entries.emplace(path, entry);
  for (auto& [path, entry] : entries) {  // a version without a sequence number would go to lost+found
    if (entry.is_file()) entry.file.sequence = std::max<std::uint64_t>(entry.file.sequence, 1);
    entry.file.is_open = entry.file.is_found = false;
  }
  std::map<std::string, std::optional<Attributes>> databases;
  local_.manifest().for_each([&](const std::string& path, const storage::ManifestEntry& own) {
    if (own.type == EntryType::database) databases[path] = Attributes{own.uid, own.gid, own.mode};
  });
  for (const auto& [name, change] : changes) {
    const auto& origin = change.head.point.origin;
    databases[name] = origin ? std::optional(origin->attributes) : std::nullopt;
    if (!change.head.has_content()) databases.erase(name);
  }
  add_databases(entries, databases, local_);
  for (auto& [path, entry] : entries)
    if (entry.type == EntryType::database) entry.listed_at = listed_at(path, changes);
  return entries;
}

Result<void> Follower::update_tree(const Changes& changes) {
  storage::Manifest& manifest = local_.manifest();
  const auto changes_entry = [&manifest](const auto& change) {
    const Head& head = change.second.head;
    const storage::ManifestEntry own = manifest.find(change.first);
    if (!head.has_content() || own.type != storage::EntryType::database)
      return head.has_content() || own.type == storage::EntryType::database;
    return head.point.origin && !has_rights(own, head.point.origin->attributes);
  };
  if (installed_tree_ == tree_.last_read && std::ranges::none_of(changes, changes_entry) && !is_due(""))
    return {};
  installed_tree_.reset();
  const storage::ManifestEntries wanted = wanted_entries(changes);
  storage::ManifestUpdate update{
      {Epoch(0), manifest.version().sequence + 1}, false, manifest.difference({{}, true, wanted})};
  if (!wanted.contains("")) update.entries.erase("");
  TRY_ASSIGN(const std::vector<Error> damage,
             download_files(*remote_, tree_, local_, update.entries, [](std::size_t) {}));
  for (auto& [path, entry] : update.entries)
    if (entry.is_file()) entry.file = wanted.at(path).file;
  TRY(replica_.apply_manifest(update, Epoch(0)));
  TRY(replica_.sync_manifest());
  if (local_.files().lacks_files())
    return make_error(Errc::no_space, "this node cannot store a file; see `sluice status`");
  installed_tree_ = tree_.last_read;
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
    if (change.second.head.has_content() == with_content && !is_below_database(local_, change.first))
      due.push_back(&change);
  std::vector<Result<void>> outcomes(due.size(), make_error(Errc::cancelled, ""));
  const Result<void> done = for_each_in_parallel(due.size(), [&](std::size_t i) {
    outcomes[i] = install(due[i]->first, due[i]->second);
    if (outcomes[i].has_error() && outcomes[i].error().code == Errc::position)
      ignore_error(install_compacted(due[i]->first, due[i]->second.head.point.txid),
                   "the follower tries again later");
    return record_outcome(due[i]->first, outcomes[i]);
  });
  for (std::size_t i = 0; i < due.size(); ++i) {
    const auto& [name, change] = *due[i];
    if (outcomes[i].has_value()) installed_[name] = change.head;
    if (outcomes[i].has_value() && change.head.object.max == Txid(0)) installed_.erase(name);
    changes.erase(changes.find(name));
  }
  return done;
}

Result<void> Follower::install(const std::string& name, const Change& change) {
  const DatabasePoint& point = change.head.point;
  const auto own = local_.find(name);
  if (!change.head.has_content() && (own == nullptr || own->deleted())) return {};
  TRY_ASSIGN(const auto database, replica_.database(name));
  const Pos from = database->logged();
  if (!change.head.has_content()) {
    TRY(database->begin_snapshot(own->page_size(), 0));
    return database->finish_snapshot({{std::max(point.txid, own->pos().txid.next()), kEmptyChecksum},
                                      Epoch(0),
                                      own->page_size(),
                                      0,
                                      local_.clock().wall_ms(),
                                      own->identity()});
  }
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

/// Compaction has removed the restore point `txid` during its download. Installs the last earlier point that
/// will stay, so that the next attempt is short. A later point could refer to files that this node lacks
/// (I18).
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
  return point.is_deletion() ? Result<void>() : install(name, {{points.back(), point}});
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
