#include "backup/catch_up.h"

#include <algorithm>

#include "backup/archive/heartbeat.h"
#include "backup/restore/replay.h"
#include "backup/restore/tree_download.h"
#include "base/parallel.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kMaxWaitingDownloads = 32;  ///< each keeps a file open
constexpr std::size_t kRequestsPerDownload = 4;

std::map<std::string, DatabaseState> states_of(const storage::Store& local) {
  std::map<std::string, DatabaseState> states;
  for (const auto& database : local.list()) states[database->name()] = database->state();
  return states;
}

/// True if a node of `cluster` at `own` has the pages of a point. The checksum alone does not show that,
/// because a crafted commit can keep it. A cluster that recovers another one's content logs it as TXID 1.
bool has_same_pages(std::uint64_t cluster, const Pos& own, const Origin& origin) {
  const bool is_recovered = origin.cluster != cluster && std::min(own.txid, origin.log_txid) == Txid(1);
  return own.checksum == origin.checksum && (own.txid == origin.log_txid || is_recovered);
}

/// The installation verifies the database checksum, because these are only the changed pages.
class PageAppender final : public PageConsumer {
 public:
  explicit PageAppender(NewerState& state) : state_(state) {}
  Result<std::optional<ltx::Decoder::Progress>> begin(const RestorePlan&) override {
    state_.pgnos.clear();
    return std::optional<ltx::Decoder::Progress>();
  }
  Result<void> page(Pgno pgno, ByteView content) override {
    TRY(state_.pages.write_at(state_.pgnos.size() * content.size(), content));
    state_.pgnos.push_back(pgno);
    return {};
  }
  Result<Checksum> end() override { return state_.point.origin->checksum; }

 private:
  NewerState& state_;
};

/// The objects that lead from `after` to `point` without a snapshot, if they are smaller than the last one.
std::optional<RestorePlan> plan_difference(Catalog catalog, Txid after, const DatabasePoint& point) {
  const std::vector<Object> snapshots = catalog.level(kSnapshotLevel);
  for (const Object& snapshot : snapshots)
    if (snapshot.max > after) catalog.remove(snapshot);
  RestorePlan plan{point, catalog.plan(point.txid)};
  std::erase_if(plan.objects, [after](const Object& object) { return object.max <= after; });
  if (plan.objects.empty() || snapshots.empty() || plan.download_bytes() > snapshots.back().size) return {};
  return plan;
}

/// The changes of the manifest that a new, replaced or deleted database needs, or its new owner or mode.
Result<storage::ManifestEntries> entries_for(const storage::Manifest& manifest, const NewerState& state,
                                             const storage::ListedAt& listed_at) {
  using storage::EntryType;
  const Attributes& attributes = state.point.origin->attributes;
  const auto in_use = [&](const std::string& path) {
    return make_error(Errc::exists,
                      "the path " + path + " is in use on this node; start it with an empty data directory");
  };
  const EntryType own = manifest.find(state.name).type;
  storage::ManifestEntries entries;
  if (state.point.is_deletion()) {
    if (own == EntryType::database) entries[state.name] = {};
    return entries;
  }
  if (own != EntryType::absent && own != EntryType::database) return in_use(state.name);
  entries[state.name] = database_entry(attributes);
  entries[state.name].listed_at = listed_at;
  for (std::string path = storage::manifest_parent(state.name); !path.empty();
       path = storage::manifest_parent(path)) {
    const EntryType type = manifest.find(path).type;
    if (type == EntryType::directory) break;
    if (type != EntryType::absent) return in_use(path);
    const auto saved = state.directories.find(path);
    entries[path] = saved != state.directories.end()
                        ? saved->second
                        : storage::ManifestEntry{EntryType::directory, attributes.uid, attributes.gid, 0700};
  }
  return entries;
}

}  // namespace

CatchUp::CatchUp(storage::Store& local, std::unique_ptr<ObjectStore> remote,
                 std::function<bool(const std::string&)> is_wanted, Scope scope)
    : local_(local),
      tmp_dir_(local.tmp_dir()),
      remote_(std::move(remote)),
      is_wanted_(std::move(is_wanted)),
      scope_(scope),
      numbers_(local.epochs().numbers()),
      lineage_(local.epochs().lineage()),
      databases_(states_of(local)),
      files_version_(local.manifest().version()),
      thread_([this] { run(); }) {}

CatchUp::~CatchUp() {
  cancel();
  thread_.join();
  for (std::thread& thread : whole_threads_) thread.join();
}

void CatchUp::cancel() {
  is_comparing_ = false;
  remote_->cancel();
  MutexLock lock(mutex_);
  is_cancelled_ = true;
  changed_.notify_all();
}

CatchUp::Progress CatchUp::progress() const {
  const std::uint64_t steps = remote_->activity() + received_.load();
  MutexLock lock(mutex_);
  const std::size_t waiting = downloading_ + downloaded_.size() + fetching_whole_;
  return {!is_running_ && waiting == 0, waiting, steps, error_};
}

// I17: a removal waits for fetch_whole(), which may be downloading the target of a rename.
bool CatchUp::can_take() const {
  if (downloaded_.empty()) return false;
  return downloaded_.front().removes_database ? fetching_whole_ == 0 : fetching_whole_ < kMaxWaitingDownloads;
}

std::optional<NewerState> CatchUp::take(MonotonicTime deadline) {
  MutexLock lock(mutex_);
  while ((is_running_ || fetching_whole_ != 0) && !can_take() && changed_.wait_until(mutex_, deadline)) {
  }
  if (!can_take()) return std::nullopt;
  std::optional<NewerState> next(std::move(downloaded_.front()));
  downloaded_.pop_front();
  changed_.notify_all();
  return next;
}

void CatchUp::fetch_whole(NewerState partial) {
  {
    MutexLock lock(mutex_);
    ++fetching_whole_;
  }
  whole_threads_.emplace_back([this, state = std::move(partial)]() mutable {
    if (const Result<void> done = download_pages(state, Txid(0)); done.has_error()) {
      note(with_context(state.name, done.error()));
      state.pgnos.clear();
    }
    MutexLock lock(mutex_);
    downloaded_.push_front(std::move(state));
    --fetching_whole_;
    changed_.notify_all();
  });
}

void CatchUp::note(const Result<void>& outcome) {
  MutexLock lock(mutex_);
  if (outcome.has_error() && !error_) error_ = outcome.error();
}

void CatchUp::run() {
  if (scope_ != Scope::if_quick) {  // a backup that has lost objects is not complete
    const auto inventory = read_inventory(*remote_);
    if (inventory.has_value()) inventory_ = *inventory;
    if (inventory.has_error()) note(inventory.error());
    const auto kept = read_discarded_points(*remote_, 0);
    if (kept.has_value()) kept_ = *kept;
    if (kept.has_error()) note(kept.error());
  }
  std::vector<std::string> known;
  for (const auto& [name, state] : databases_)
    if (is_wanted_(name)) known.push_back(name);
  std::ranges::stable_sort(known, std::greater(),
                           [this](const std::string& name) { return databases_.at(name).timestamp_ms; });
  std::thread finder([this] {
    auto names =
        find_archives(*remote_, [this](const std::string& name) { return databases_.contains(name); });
    if (names.has_error()) return note(names.error());
    for (const auto& [name, end] : inventory_) names->push_back(name);
    std::erase_if(*names, [this](const std::string& name) { return name.empty() || !is_wanted_(name); });
    note(examine_all(*names));
  });
  std::thread files([this] { note(fetch_files()); });
  note(examine_all(known));
  finder.join();
  files.join();
  note(fetch_removals());
  MutexLock lock(mutex_);
  is_running_ = false;
  changed_.notify_all();
}

// I17: the backup has the target of a rename before it removes the source. Any name can be that target: an
// unwanted one, one that appeared after the first listing, or one in a directory that has replaced a
// database.
Result<void> CatchUp::fetch_removals() {
  std::set<std::string> removed;
  {
    MutexLock lock(mutex_);
    if (removals_.empty() || error_) return {};
    for (const Found& found : removals_) removed.insert(found.name);
  }
  TRY_ASSIGN(auto names, find_archives(*remote_, [&](const std::string& name) {
               const auto own = databases_.find(name);
               return own != databases_.end() && own->second.commit != 0 && is_wanted_(name) &&
                      !removed.contains(name);
             }));
  TRY(examine_all(names));
  std::vector<Found> removals;
  {
    MutexLock lock(mutex_);
    if (error_) return {};
    removals.swap(removals_);
  }
  sort_removals(removals);
  for (const Found& found : removals)
    if (const Result<void> fetched = fetch(found); fetched.has_error())
      return with_context(found.name, fetched.error());
  return {};
}

// Sorts each rename's target before its source, so that a candidate that stops early loses no database.
// Deletions come last.
void CatchUp::sort_removals(std::vector<Found>& removals) const {
  std::map<DatabaseId, std::string> new_names;
  for (const Found& found : removals)
    if (!found.point.is_deletion()) new_names[found.point.origin->attributes.identity] = found.name;
  std::map<std::string, std::size_t> moves;
  for (const Found& found : removals) {
    std::size_t& count = moves[found.name];
    for (auto next = new_names.find(databases_.at(found.name).identity);
         next != new_names.end() && count < removals.size();  // an exchange of names has no end
         next = new_names.find(databases_.at(next->second).identity))
      ++count;
  }
  std::ranges::sort(removals, {}, [&moves](const Found& found) {
    return std::pair(found.point.is_deletion(), moves.at(found.name));
  });
}

// A damaged backup of one database must not keep the others from catching up.
Result<void> CatchUp::examine_all(const std::vector<std::string>& names) {
  return for_each_in_parallel(names.size(), [&](std::size_t i) -> Result<void> {
    if (!is_comparing_) return make_error(Errc::deadline, "there was no time to compare every database");
    if (storage::check_database_name(names[i]).has_error()) return {};
    Result<void> examined = examine(names[i]);
    if (examined.has_value() || is_outage(examined.error())) return examined;
    note(with_context(names[i], examined.error()));
    return {};
  });
}

Result<void> CatchUp::examine(const std::string& name) {
  {
    MutexLock lock(mutex_);
    if (!examined_.insert(name).second) return {};
  }
  const Archive archive(*remote_, name, inventory_);
  TRY_ASSIGN(const Catalog catalog, archive.list());
  // The inventory also lists the databases of an interrupted first backup, with TXID 0.
  if (const auto recorded = archive.recorded_head();
      recorded && (catalog.head() < *recorded || (catalog.empty() && !databases_.contains(name))))
    return vanished_error(archive.url(), recorded->value());
  if (catalog.empty()) {
    const std::optional<DatabasePoint> deletion = deletion_of_unknown(name);
    MutexLock lock(mutex_);
    if (deletion) removals_.push_back({name, catalog, *deletion});
    return {};
  }
  TRY_ASSIGN(DatabasePoint point, archive.read_point(*catalog.objects().rbegin()));
  TRY_ASSIGN(const bool is_superseded, supersedes(name, point));
  if (!is_superseded && !is_newer(name, point)) return check_not_missed(name, point);
  // A point that another cluster wrote before the recovery has an epoch number that is unrelated to ours.
  if (point.origin->cluster != lineage_->cluster) point.origin->epoch = lineage_->number();
  if (!removes_database(name, point)) return fetch({name, catalog, point});
  MutexLock lock(mutex_);
  removals_.push_back({name, catalog, point});
  return {};
}

// The backup wins as a whole. Its last primary has listed all its databases, so it never had this one, or has
// deleted it long ago.
std::optional<DatabasePoint> CatchUp::deletion_of_unknown(const std::string& name) const {
  const auto own = databases_.find(name);
  if (scope_ != Scope::authoritative || inventory_.empty() || inventory_.contains(name) ||
      own == databases_.end() || own->second.commit == 0)
    return std::nullopt;
  const DatabaseState& state = own->second;
  const Origin origin{lineage_->cluster,     lineage_->number(), 0,
                      state.pos.txid.next(), state.pos.checksum, {0, 0, 0, state.identity},
                      PointKind::deletion};
  return DatabasePoint{Txid(0), local_.clock().wall_ms(), state.page_size, state.commit, origin};
}

/// Fails if `point`, which the candidate does not take, has other content from an epoch that no member knows.
Result<void> CatchUp::check_not_missed(const std::string& name, const DatabasePoint& point) const {
  if (!point.origin || point.is_deletion() || point.origin->cluster != lineage_->cluster ||
      point.origin->epoch <= lineage_->number())
    return {};
  const auto own = databases_.find(name);
  if (own != databases_.end() && has_same_pages(lineage_->cluster, own->second.pos, *point.origin)) return {};
  return make_error(Errc::position,
                    fmt::format("this node cannot take its state from epoch {}", point.origin->epoch));
}

bool CatchUp::prevails(std::uint64_t cluster, Epoch epoch) const {
  const bool is_unknown =
      cluster == lineage_->cluster && epoch > lineage_->number() && epoch < numbers_.promised;
  return scope_ == Scope::authoritative || (scope_ == Scope::complete && is_unknown);
}

// I21. TXIDs say nothing here: the candidate's last commits may have been discarded, and a node that recovers
// the backup begins again at 1.
Result<bool> CatchUp::supersedes(const std::string& name, const DatabasePoint& point) const {
  if (scope_ == Scope::if_quick) return false;
  const auto own = databases_.find(name);
  const bool is_missing = own == databases_.end() || own->second.pos.txid == Txid(0);
  if (!point.origin && is_missing)
    return make_error(Errc::unsupported,
                      "only a node with an empty data directory can take Litestream's objects");
  if (!point.origin || point.is_loss()) return false;
  const Origin& origin = *point.origin;
  if (origin.cluster == lineage_->cluster && origin.epoch >= numbers_.promised)
    return make_error(Errc::stale_epoch, fmt::format("the primary of epoch {} has written it", origin.epoch));
  if (is_missing) return !point.is_deletion();
  const Pos pos = own->second.pos;
  if (point.is_deletion() ? pos.checksum != kEmptyChecksum : !has_same_pages(lineage_->cluster, pos, origin))
    return prevails(origin.cluster, origin.epoch);
  const storage::ManifestEntry entry = local_.manifest().find(name);
  return prevails(origin.cluster, origin.epoch) && !point.is_deletion() &&
         Attributes{entry.uid, entry.gid, entry.mode, origin.attributes.identity} != origin.attributes;
}

bool CatchUp::has_database_below(const std::string& directory) const {
  const auto first = databases_.lower_bound(directory + "/");
  const auto end = databases_.lower_bound(directory + "0");  // '0' follows '/'
  return std::any_of(first, end, [](const auto& database) { return database.second.commit != 0; });
}

bool CatchUp::is_newer(const TreeOrigin& origin) const {
  const bool is_other_version = storage::ManifestVersion{origin.epoch, origin.sequence} != files_version_;
  if (scope_ == Scope::authoritative && !has_fetched_files_) return true;
  if (prevails(origin.cluster, origin.epoch)) return is_other_version;
  if (origin.cluster != lineage_->cluster || origin.epoch >= numbers_.promised ||
      origin.epoch < files_version_.epoch || origin.sequence <= files_version_.sequence)
    return false;
  // Changes that an earlier election has discarded must not return.
  return origin.epoch > lineage_->number() ||
         storage::compare(storage::kManifestKey, {*lineage_, lineage_->number(), Txid(origin.sequence)},
                          {origin.lineage(), origin.epoch, Txid(origin.sequence)}) == storage::Relation::same;
}

// I8. The backup has had a version if its state just after the candidate's last change has that content. A
// wrong time can only make the candidate save more than it must.
Result<storage::ManifestEntries> CatchUp::find_unsent_files(const storage::ManifestUpdate& update) const {
  constexpr std::int64_t kNotificationDelayMs = 250;
  storage::ManifestEntries unsent;
  std::int64_t last_change_ms = 0;
  local_.manifest().for_each([&](const std::string& path, const storage::ManifestEntry& own) {
    last_change_ms = std::max(last_change_ms, own.file.published_ms);
    const auto next = update.entries.find(path);
    const bool is_replaced = next != update.entries.end() && !next->second.file.has_same_content(own.file);
    if (is_replaced && own.file.size != 0) unsent.emplace(path, own).first->second.file.sequence = 0;
  });
  Tree then;
  const Result<void> read =
      unsent.empty() ? Result<void>() : read_tree(*remote_, last_change_ms + kNotificationDelayMs, then);
  if (read.has_error() && read.error().code != Errc::position) return read.error();
  std::erase_if(unsent,
                [&then](const auto& file) { return then.contents.contains(file.second.file.digest); });
  return unsent;
}

// The update leaves the candidate's databases and the directories above them alone. If one of them is in the
// way, the manifest keeps its version, so that another CatchUp after the deletions can complete the update.
Result<void> CatchUp::fetch_files() {
  using storage::EntryType;
  MutexLock files_lock(files_mutex_);
  TRY_ASSIGN(const auto origin, read_latest_origin(*remote_));
  if (!origin || !is_newer(*origin)) return {};
  Tree tree;
  TRY(read_tree(*remote_, kLatestTree, tree, inventory_));
  if (tree.damage) return *tree.damage;
  const bool is_exact = scope_ != Scope::if_quick;
  storage::ManifestUpdate update{{tree.origin.epoch, tree.origin.sequence}};
  bool is_blocked = false;
  const auto may_replace = [&](const std::string& path, EntryType own, EntryType next) {
    if (own == next || (own != EntryType::database && own != EntryType::directory)) return true;
    const bool is_unused_directory = is_exact && own == EntryType::directory && !has_database_below(path);
    is_blocked = is_blocked || (is_exact && !is_unused_directory);
    return is_unused_directory;
  };
  for (const auto& [path, entry] : tree.entries) {
    storage::ManifestEntry own = local_.manifest().find(path);
    own.file.author = {};  // the backup stores none
    const std::string parent = storage::manifest_parent(path);
    const bool has_place =
        update.entries.contains(parent) || local_.manifest().find(parent).type == EntryType::directory;
    if (own != entry && has_place && may_replace(path, own.type, entry.type))
      update.entries.emplace(path, entry);
  }
  local_.manifest().for_each([&](const std::string& path, const storage::ManifestEntry& own) {
    const bool is_gone = !path.empty() && own.type != EntryType::database && !tree.entries.contains(path);
    if (is_gone && may_replace(path, own.type, EntryType::absent)) update.entries[path] = {};
  });
  const auto has_file = [this](const auto& change) {
    return change.second.is_file() || local_.manifest().find(change.first).is_file();
  };
  const storage::ManifestVersion own_version = local_.manifest().version();
  const bool continues_own_files = tree.origin.cluster == lineage_->cluster &&
                                   update.version.epoch == own_version.epoch && update.version >= own_version;
  TRY_ASSIGN(auto unsent,
             is_exact && !continues_own_files ? find_unsent_files(update) : storage::ManifestEntries());
  files_version_ = update.version;
  has_fetched_files_ = true;
  if (is_exact ? update.entries.empty() : std::ranges::none_of(update.entries, has_file)) return {};
  if (is_blocked || tree.origin.cluster != lineage_->cluster) update.version = local_.manifest().version();
  {
    MutexLock lock(mutex_);
    ++downloading_;
  }
  const auto damage =
      download_files(*remote_, tree, local_, update.entries, [this](std::size_t) { ++received_; });
  auto file = TempFile::create(tmp_dir_, "catch-up-");
  MutexLock lock(mutex_);
  --downloading_;
  if (damage.has_error() || !damage->empty() || file.has_error()) {
    files_version_ = {};  // every database has to fail too
    return file.has_error() ? file.error() : damage.has_error() ? damage.error() : damage->front();
  }
  DatabasePoint point;
  point.timestamp_ms = tree.origin.time_ms;
  downloaded_.push_back({"the files", point, {}, false, std::move(*file), {}, {}, false, std::move(update)});
  downloaded_.back().may_go_back = is_exact;
  downloaded_.back().unsent = std::move(unsent);
  changed_.notify_all();
  return {};
}

Result<void> CatchUp::fetch(const Found& found) {
  TRY(fetch_files());  // I18: after the point was read, so that it has every file that the point depends on
  {
    MutexLock lock(mutex_);
    ++downloading_;
  }
  Result<NewerState> state = download(Archive(*remote_, found.name), found.catalog, found.name, found.point);
  MutexLock lock(mutex_);
  while (downloaded_.size() >= kMaxWaitingDownloads && !is_cancelled_) changed_.wait(mutex_);
  --downloading_;
  TRY(state);
  downloaded_.push_back(std::move(*state));
  changed_.notify_all();
  return {};
}

storage::Copy CatchUp::own_copy(const std::string& name) const {
  const auto own = databases_.find(name);
  if (own == databases_.end()) return {*lineage_, numbers_.adopted, Txid(0)};
  return {*lineage_, std::max(numbers_.adopted, own->second.epoch), own->second.pos.txid};
}

bool CatchUp::removes_database(const std::string& name, const DatabasePoint& point) const {
  const auto own = databases_.find(name);
  return own != databases_.end() && own->second.commit != 0 &&
         (point.is_deletion() || point.origin->attributes.identity != own->second.identity);
}

bool CatchUp::is_newer(const std::string& name, const DatabasePoint& point) const {
  if (!point.origin || point.origin->cluster != lineage_->cluster) return false;
  if (point.is_deletion() && !removes_database(name, point)) return false;
  const Origin& origin = *point.origin;
  const storage::Copy own = own_copy(name);
  if (origin.log_txid <= own.txid || origin.epoch < own.epoch || origin.epoch >= numbers_.promised)
    return false;
  if (origin.epoch > lineage_->number()) return true;  // no member that answered knows of that primary
  // Commits that an earlier election has discarded must not return.
  return storage::compare(storage::log_key(name), {*lineage_, lineage_->number(), origin.log_txid},
                          {origin.lineage(), origin.epoch, origin.log_txid}) == storage::Relation::same;
}

// The epochs of one lease increase, also from one cluster to the next. The result is only a guess, which
// checksums must confirm. The search begins at the end, where most copies are, and doubles its steps.
Result<CatchUp::Neighbours> CatchUp::locate_own_copy(const Archive& archive, const Catalog& catalog,
                                                     const std::string& name) const {
  const storage::Copy own = own_copy(name);
  const std::vector<Object> points = catalog.points();
  Neighbours found;
  for (std::size_t low = 0, high = points.size(), step = 1; low < high; step *= 2) {
    const std::size_t middle = high - std::min(step, (high - low + 1) / 2);
    TRY_ASSIGN(const DatabasePoint point, archive.read_point(points[middle]));
    if (point.origin && std::tie(point.origin->epoch, point.origin->log_txid) > std::tie(own.epoch, own.txid))
      std::tie(high, found.after) = std::pair(middle, point);
    else
      std::tie(low, found.before) = std::pair(middle + 1, point);
  }
  return found;
}

Result<NewerState> CatchUp::download(const Archive& archive, const Catalog& catalog, const std::string& name,
                                     const DatabasePoint& point) {
  const DatabaseState own = databases_.contains(name) ? databases_.at(name) : DatabaseState();
  const auto is_behind = [&](const Origin& origin) {
    return storage::compare(storage::log_key(name), own_copy(name),
                            {origin.lineage(), origin.epoch, origin.log_txid}) == storage::Relation::behind;
  };
  // I8. Only the content can tell after a recovery, which begins another lineage. A kept point has commits
  // that the next upload has undone, and those may include the candidate's.
  const auto includes_local_commits = [&](const std::optional<DatabasePoint>& one) {
    if (scope_ == Scope::if_quick || !one || !one->origin) return false;
    for (const DiscardedPoint& kept : kept_)
      if (kept.database == name && kept.timestamp_ms >= one->timestamp_ms) return false;
    return one->origin->checksum == own.pos.checksum || is_behind(*one->origin);
  };
  TRY_ASSIGN(TempFile file, TempFile::create(tmp_dir_, "catch-up-"));
  NewerState state{name, point, own.pos, false, std::move(file), {}, {}, removes_database(name, point)};
  state.may_go_back = scope_ != Scope::if_quick;
  state.sets_attributes = prevails(point.origin->cluster, point.origin->epoch);
  const bool has_every_page =
      point.origin && !point.is_deletion() && has_same_pages(lineage_->cluster, own.pos, *point.origin);
  state.continues = state.is_partial = has_every_page;
  if (has_every_page || catalog.empty()) return state;
  TRY_ASSIGN(const auto around, own.commit != 0 ? locate_own_copy(archive, catalog, name) : Neighbours());
  const auto& [before, after] = around;
  state.continues =
      is_behind(*point.origin) || includes_local_commits(before) || includes_local_commits(after);
  if (point.is_deletion()) return state;
  // Pages of the candidate's own commits would stay, and crafted ones would pass the installation's check.
  const bool has_base = state.continues && after && own.page_size == point.page_size;
  const Txid base = has_base ? before.value_or(DatabasePoint()).txid : Txid(0);
  TRY(download_pages(state, base, plan_difference(catalog, base, point)));
  if (state.from.checksum == kEmptyChecksum && !storage::manifest_parent(name).empty()) {
    Tree tree;
    TRY(read_tree(*remote_, kLatestTree, tree));
    state.directories = std::move(tree.entries);
    std::erase_if(state.directories, [&name](const auto& entry) {
      return entry.second.type != storage::EntryType::directory || !name.starts_with(entry.first + "/");
    });
  }
  return state;
}

Result<void> CatchUp::download_pages(NewerState& state, Txid after, std::optional<RestorePlan> plan) {
  const auto count = [this](std::uint64_t, std::uint64_t) {
    ++received_;
    return Result<void>();
  };
  state.is_partial = after != Txid(0);
  const Archive archive(*remote_, state.name);
  PageAppender appender(state);
  TRY(replay(archive, {state.point.txid, kRequestsPerDownload, count, after, std::move(plan)}, appender));
  return {};
}

Result<bool> install(storage::Store& local, storage::Replica& replica, const NewerState& state) {
  if (state.files) {
    if (!state.may_go_back && state.files->version <= local.manifest().version()) return false;
    if (MutexLock lock(local.manifest().tree_mutex()); !state.unsent.empty())
      local.manifest().apply({local.manifest().version(), false, state.unsent});
    TRY(replica.apply_manifest(*state.files, local.epochs().promised()));
    TRY(local.manifest_file().sync());
    return true;
  }
  if (local.files().lacks_files())
    return make_error(Errc::no_space, "this node cannot store the files that it depends on");
  const Origin& origin = *state.point.origin;
  const auto before = local.find(state.name);
  if (!state.may_go_back && before != nullptr && before->pos().txid >= origin.log_txid) return false;
  const Epoch promised = local.epochs().promised();
  if (storage::Lineage lineage = *local.epochs().lineage(); origin.epoch > lineage.number()) {
    // The later commits must not pass for those of the last known epoch. The entry gets an id of its own,
    // because this node does not know where the real epoch began.
    lineage.begin({origin.epoch, static_cast<std::uint32_t>(random_u64())}, local.log_ends());
    TRY(storage::follow_lineage(local, std::move(lineage), storage::EpochStore::Follower::member));
  }
  const bool is_deletion = state.point.is_deletion();
  const bool is_other_database =
      before == nullptr || before->deleted() || before->identity() != origin.attributes.identity;
  if (is_deletion || state.sets_attributes || is_other_database) {
    // I13: this node and others may have an earlier database of the name, or content that fewer could read.
    const storage::ManifestEntry listed = local.manifest().find(state.name);
    const auto listed_at =
        is_other_database || storage::may_grant_more(database_entry(origin.attributes), listed)
            ? storage::ListedAt{origin.epoch, origin.log_txid}
            : listed.listed_at;
    TRY_ASSIGN(storage::ManifestEntries entries, entries_for(local.manifest(), state, listed_at));
    TRY(replica.apply_manifest({local.manifest().version(), false, std::move(entries)}, promised));
    TRY(local.manifest_file().sync());
  }
  TRY_ASSIGN(const auto database, replica.database(state.name));
  database->follow(
      {promised, local.node_id(), state.continues ? std::optional(state.from) : std::nullopt, {}, {}});
  const auto add_pages = [&]() -> Result<void> {
    Bytes page(state.point.page_size);
    for (std::size_t i = 0; i < state.pgnos.size(); ++i) {
      TRY(state.pages.read_at(i * page.size(), page));
      TRY(database->snapshot_page(state.pgnos[i], page));
    }
    return {};
  };
  const std::uint32_t pages = is_deletion ? 0 : state.point.pages;  // its point repeats the last content
  TRY(database->begin_snapshot(state.point.page_size, pages));
  if (const Result<void> added = add_pages(); added.has_error()) {
    database->abort_snapshot();
    return added.error();
  }
  TRY(database->finish_snapshot({{origin.log_txid, is_deletion ? kEmptyChecksum : origin.checksum},
                                 origin.epoch,
                                 state.point.page_size,
                                 pages,
                                 state.point.timestamp_ms,
                                 origin.attributes.identity}));
  TRY(database->sync());
  return true;
}

}  // namespace sluice::backup
