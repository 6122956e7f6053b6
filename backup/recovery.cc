#include "backup/recovery.h"

#include <algorithm>
#include <ranges>

#include "backup/archive/heartbeat.h"
#include "backup/archive/recovered_states.h"
#include "backup/archive/unknown_objects.h"
#include "backup/restore/later_commits.h"
#include "backup/restore/moment.h"
#include "backup/restore/partial_file.h"
#include "backup/restore/tree_download.h"
#include "base/command_text.h"
#include "base/log.h"
#include "base/parallel.h"
#include "net/url/url.h"
#include "storage/sqlite/database_header.h"
#include "storage/tree/file_placement.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/tree/manifest_applier.h"
#include "storage/wal/fresh_wal.h"

namespace sluice::backup {
namespace {

constexpr auto kRecoveryRetry = std::chrono::seconds(2);
/// Failing for the same reason is logged once in this many attempts.
constexpr unsigned kAttemptsPerLogLine = 30;
constexpr std::size_t kRequestsForOneDatabase = 8;
constexpr std::size_t kRequestsForEachOfMany = 2;
/// A smaller backup takes only a moment, so the node restores all of it before it serves.
constexpr std::size_t kManyDatabases = 64;
constexpr std::uint64_t kManyBytes = 64u << 20;

constexpr const char* kLaterUploadsMarker = "/.takes-later-uploads";

std::vector<std::unique_ptr<Ownership>> ownerships_of(
    const std::vector<std::unique_ptr<ObjectStore>>& remotes, const storage::Store& local,
    const Claimant& claimant) {
  std::vector<std::unique_ptr<Ownership>> all;
  all.reserve(remotes.size());
  for (const auto& remote : remotes)
    all.push_back(std::make_unique<Ownership>(*remote, local, claimant, Ownership::Standing::starting));
  return all;
}

}  // namespace

std::string staged_path(const storage::Store& local, const std::string& name) {
  return staging_dir(local) + "/" + storage::escape_name(name) + ".partial";
}

Result<Replayed> download_latest(const storage::Store& local, const std::string& name,
                                 const std::vector<Archive>& archives, const ReplayOptions& options,
                                 Txid seen) {
  std::optional<Error> damage;
  for (const Archive& archive : archives) {
    if (damage) LOG_ERROR("{}; trying the next store, which may be older", damage->message);
    PartialFile file(local.fs(), staged_path(local, name), archive.url());
    auto replayed = replay(archive, options, file);
    if (replayed.has_value() && !damage && replayed->point.txid < seen) {
      file.remove();
      return make_error(Errc::not_found,
                        fmt::format("{} has lost its objects up to TXID {}", archive.url(), seen));
    }
    if (replayed.has_value()) {
      for (const Error& bypassed : replayed->damage)
        LOG_ERROR("{}; other objects have replaced it", bypassed.message);
      file.discard();
      replayed->content = std::make_shared<const HashedPages>(file.take_checksums());
      return replayed;
    }
    if (damage && replayed.error().code == Errc::not_found) continue;
    if (replayed.error().code != Errc::corrupt) return replayed.error();
    file.remove();
    damage = replayed.error();
  }
  return *damage;
}

Result<void> place_restored(const storage::Placement& placement, const std::string& name,
                            const DatabasePoint& point) {
  FileSystem& fs = placement.store.fs();
  const std::string staged = staged_path(placement.store, name);
  const std::string path = placement.store.backing_path(name);
  std::array<std::byte, sqlite::kDatabaseHeaderSize> header{};
  TRY_ASSIGN(const auto file, fs.open(staged, {}));
  TRY(file->read_at(0, header));
  storage::ManifestEntry entry = placement.store.manifest().find(name);
  if (point.origin) entry = database_entry(point.origin->attributes);
  TRY(storage::set_owner_and_mode(fs.locate(staged), entry));
  if (!sqlite::looks_like_database(header)) {
    // Capture learns an encrypted database's page size from a WAL that is longer than its header. SQLite
    // ignores the incomplete frame.
    const std::string fresh = staged + "-wal";
    TRY_ASSIGN(const auto wal, fs.open(fresh, {.write = true, .create = true}));
    TRY(wal->write_at(0, storage::make_idle_wal_header(point.page_size).bytes));
    TRY(storage::set_owner_and_mode(fs.locate(fresh), entry));
    TRY(wal->truncate(sqlite::kWalHeaderSize + 1));
    TRY(wal->sync_data());
    TRY(fs.rename(fresh, path + "-wal"));
  }
  TRY(fs.rename(staged, path));
  placement.forget_all(name);
  return fs.sync_directory(parent_directory(path));
}

void Recovery::remove_downloads(const storage::Store& local) {
  ignore_error(unlink_if_exists(local.fs(), local.data_dir() + kLaterUploadsMarker),
               "only a recovery reads it");
  const auto files = local.fs().list(staging_dir(local));
  if (files.has_error()) return;
  for (const DirEntry& file : *files)
    ignore_error(local.fs().unlink(staging_dir(local) + "/" + file.name),
                 "a leftover file only wastes space");
  ignore_error(local.fs().remove_directory(staging_dir(local)), "a leftover file only wastes space");
}

Result<void> note_needs_nothing_from(FileSystem& fs, const std::string& data_dir, const std::string& url) {
  return write_file_atomically(fs, data_dir + "/recovered-from", as_bytes(url));
}

bool needs_nothing_from(FileSystem& fs, const std::string& data_dir, const std::string& url) {
  const auto recorded = read_file(fs, data_dir + "/recovered-from", url.size());
  const auto entries = fs.list(data_dir + "/fs");
  return recorded.has_value() && as_text(*recorded) == url && entries.has_value() && !entries->empty();
}

Result<void> choose_later_uploads(FileSystem& fs, const std::string& data_dir, bool are_wanted) {
  const std::string marker = data_dir + kLaterUploadsMarker;
  return are_wanted ? write_file_atomically(fs, marker, {}) : unlink_if_exists(fs, marker);
}

bool Recovery::is_needed(const storage::Store& local) {
  const auto databases = local.list();
  return local.damaged().empty() &&
         std::ranges::all_of(databases, [](const auto& database) { return database->pos().txid == Txid(0); });
}

Recovery::Recovery(storage::Store& local, const Claimant& claimant,
                   std::vector<std::unique_ptr<ObjectStore>> remotes,
                   std::unique_ptr<ObjectStore> restore_from, storage::LocalPatterns excluded,
                   std::optional<std::int64_t> restore_time_ms)
    : local_(local),
      remotes_(std::move(remotes)),
      ownerships_(ownerships_of(remotes_, local, claimant)),
      renewal_interval_(
          std::chrono::milliseconds(std::max<std::int64_t>(claimant.heartbeat_interval_ms / 6, 500))),
      restore_from_(restore_from != nullptr ? std::make_unique<HoldingStore>(std::move(restore_from))
                                            : nullptr),
      excluded_(std::move(excluded)),
      restore_time_ms_(restore_time_ms),
      thread_([this] { run(); }) {}

Recovery::~Recovery() {
  {
    MutexLock lock(mutex_);
    state_ = State::cancelled;
    changed_.notify_all();
  }
  for (const auto& remote : remotes_) remote->cancel();
  if (restore_from_ != nullptr) restore_from_->cancel();
  thread_.join();
}

bool Recovery::await(MonotonicTime deadline) {
  MutexLock lock(mutex_);
  while (state_ == State::downloading && changed_.wait_until(mutex_, deadline)) {
  }
  return state_ == State::downloaded;
}

std::string Recovery::activity() const {
  MutexLock lock(mutex_);
  return activity_;
}

void Recovery::set_activity(std::string text) {
  MutexLock lock(mutex_);
  activity_ = std::move(text);
}

// Otherwise the former owner could take the backup back during a long download.
void Recovery::renew_claims() {
  for (const auto& ownership : ownerships_)
    ignore_error(ownership->renew(), "the node checks its claim again before it uploads");
  renewals_.schedule("", deadline_in(renewal_interval_));
}

void Recovery::run() {
  renewals_.schedule("", deadline_in(renewal_interval_));
  std::optional<Errc> last_code;
  for (unsigned attempt = 0;; ++attempt) {
    Result<void> done = choose_stores();
    if (done.has_value()) done = choose_moment();
    if (done.has_value()) done = download_moment();
    if (done.has_value()) done = record_states();
    MutexLock lock(mutex_);
    if (state_ == State::cancelled) return;
    if (done.has_value()) {
      state_ = State::downloaded;
      changed_.notify_all();
      return;
    }
    const bool awaits_owner = done.error().code == Errc::busy;
    has_failed_ = has_failed_ || !awaits_owner;
    const bool has_files = !value_or(local_.fs().list(local_.fs_dir()), {}, "only for a message").empty();
    activity_ = (has_files ? "this node keeps its files in " + local_.fs_dir() + ", but first"
                           : "this node has no data and") +
                " waits for its backup: " + done.error().message;
    const bool is_logged = std::exchange(last_code, done.error().code) != done.error().code ||
                           attempt % kAttemptsPerLogLine == 0;
    if (is_logged && awaits_owner) LOG_INFO("{}", activity_);
    if (is_logged && !awaits_owner)
      LOG_ERROR("{}; {}", activity_,
                remotes_.size() > 1
                    ? "if one store is lost, remove its URL, and the node restores from the others"
                : restore_from_ != nullptr ? "to start empty instead, remove --restore-from and --backup"
                                           : "to start empty instead, remove --backup");
    const MonotonicTime until = deadline_in(
        done.error().code == Errc::corrupt ? kRecoveryRetry * kAttemptsPerLogLine : kRecoveryRetry);
    while (state_ != State::cancelled && changed_.wait_until(mutex_, until)) {
    }
  }
}

Result<void> Recovery::choose_stores() {
  const auto has_backup = [this](ObjectStore& store) -> Result<bool> {
    const Inventory& inventory = inventories_.at(&store);
    if (std::ranges::any_of(inventory, [](const auto& entry) { return entry.second != kNotUploaded; }))
      return true;
    Tree tree;
    TRY(read_tree(store, kLatestTree, tree));
    // A first upload that was interrupted before its first point has left at most packs, which are of no use.
    const bool has_only_begun = !inventory.empty() && tree.points == 0;
    if ((tree.damage && !has_only_begun) || tree.entries.size() > tree.entries.count("")) return true;
    TRY_ASSIGN(const auto names, find_archives(store));
    if (names.empty()) TRY(refuse_unknown_objects(store, {}, [](const std::string&) { return false; }));
    return !names.empty();
  };
  const auto load_inventory = [this](ObjectStore& store) -> Result<void> {
    TRY_ASSIGN(inventories_[&store], read_inventory(store));
    return {};
  };
  stores_.clear();
  bool has_no_backup = restore_from_ != nullptr;
  for (const auto& [remote, ownership] : std::views::zip(remotes_, ownerships_)) {
    Result<void> prepared = remote->prepare_for_writing();
    if (prepared.has_value()) prepared = ownership->take_over();
    if (prepared.has_error() && is_owned_elsewhere(prepared.error())) return prepared;
    if (prepared.has_value()) prepared = load_inventory(*remote);
    const Result<bool> found = prepared.has_error() ? prepared.error()
                               : has_no_backup      ? has_backup(*remote)
                                                    : true;
    if (found.has_error()) return with_context(remote->url(), found.error());
    has_no_backup = has_no_backup && !*found;
    stores_.push_back(remote.get());
  }
  if (!has_no_backup && restore_from_ != nullptr)
    LOG_INFO("--restore-from is not used, because this cluster has a backup of its own");
  if (!has_no_backup) return {};
  const Result<void> loaded = load_inventory(*restore_from_);
  const Result<bool> found = loaded.has_value() ? has_backup(*restore_from_) : loaded.error();
  if (found.has_error()) return with_context(restore_from_->url(), found.error());
  if (!*found) return make_error(Errc::not_found, "there is no backup at " + restore_from_->url());
  stores_ = {restore_from_.get()};
  return {};
}

void Recovery::set_moment(const Moment& moment) {
  if (moment.time_ms() != moment_.time_ms()) {
    staged_.clear();
    tree_states_.reset();
  }
  moment_ = moment;
}

// The cluster of --restore-from may be running. Its point stays the same after an error, because a later one
// would repeat all downloads.
Result<void> Recovery::choose_moment() {
  if (!uses_restore_from()) return choose_latest_state();
  if (moment_.is_restore_point()) return {};
  auto history = read_history(*restore_from_);
  if (history.has_error() && !restore_time_ms_ && is_object_damage(history.error())) history = History();
  TRY(history);
  Result<Moment> moment = restore_time_ms_ ? Moment::at(*history, *restore_time_ms_)
                                           : Moment::latest(*history, inventories_.at(restore_from_.get()));
  if (moment.has_error()) return with_context("correct --restore-timestamp", moment.error());
  if (moment->is_latest() && history->latest() != nullptr) {  // this node's backup lacks the point of an undo
    Tree tree;
    TRY(moment->read_files(*restore_from_, tree, {}));
    if (is_within_undo(tree)) moment = Moment(*history, *history->latest());
  }
  TRY(restore_from_->hold(*history, *moment, [](const std::string&) { return true; }));
  set_moment(*moment);
  if (!moment_.is_latest())
    LOG_INFO("restoring {} as it was at {}", restore_from_->url(), format_utc(moment_.time_ms()));
  return {};
}

// These stores have no other owner, so their uploads stand still. If those are the last point, the node reads
// them as the latest ones, which it can take from any store. A point belongs to one store.
Result<void> Recovery::choose_latest_state() {
  TRY_ASSIGN(const bool was_chosen, local_.fs().exists(local_.data_dir() + kLaterUploadsMarker));
  takes_later_uploads_ = takes_later_uploads_ || was_chosen;
  // The latest uploads win over any point, because they may have confirmed commits of `sync: backup`.
  Moment newest;
  History newest_history;
  ObjectStore* newest_store = nullptr;
  for (ObjectStore* const store : stores_) {
    TRY_ASSIGN(std::optional<History> read, if_intact(read_history(*store)));
    History history = std::move(read).value_or(History());
    add_latest_point(history, inventories_.at(store));
    if (history.latest() == nullptr && store != stores_.front()) continue;
    const Moment last = Moment::latest(history, inventories_.at(store));
    if (newest_store != nullptr && last.time_ms() <= newest.time_ms()) continue;
    std::tie(newest, newest_history, newest_store) = std::tuple(last, std::move(history), store);
  }
  if (newest.is_restore_point()) {
    Tree tree;
    TRY_ASSIGN(const Uploads uploads,
               compare_uploads(*newest_store, newest_history, inventories_.at(newest_store), tree));
    if (uploads != Uploads::ahead || takes_later_uploads_) newest = Moment();
  }
  set_moment(newest);
  if (moment_.is_latest()) return {};
  LOG_WARN("the last uploads to {} are in no restore point, so this restores {}, the last complete state",
           newest_store->url(), format_utc(moment_.time_ms()));
  for (const auto& remote : remotes_) {
    TRY_ASSIGN(RecoveredStates kept, keep_later_commits(*remote, local_.clock().wall_ms()));
    earlier_states_.merge(kept);
  }
  stores_ = {newest_store};
  return {};
}

Result<void> Recovery::download_moment() {
  Result<void> done = download();
  // I17: the cluster of --restore-from is running, and may have renamed a database after the listing.
  if (done.has_value() && restore_from_ != nullptr && !moment_.is_restore_point()) done = download();
  if (done.has_value()) done = download_tree();
  const bool is_damaged = done.has_value() ? !unrestorable_.empty() || !damaged_files_.empty()
                                           : done.error().code == Errc::corrupt;
  const bool has_other_way = uses_restore_from() ? !restore_from_->holds_all() : remotes_.size() > 1;
  if (!is_damaged || !has_other_way || !moment_.is_restore_point()) return done;
  takes_later_uploads_ = !uses_restore_from();
  const std::string time = format_utc(moment_.time_ms());
  set_moment(Moment());
  return make_error(Errc::position, fmt::format("{} cannot give all of {}; taking the latest state instead",
                                                stores_.front()->url(), time));
}

Archive Recovery::archive_of(ObjectStore* remote, const std::string& name) const {
  return {*remote, name, inventories_.at(remote)};
}

/// nullopt if the database did not exist yet at the chosen moment.
Result<std::optional<Recovery::Source>> Recovery::find_source(const std::string& name, ObjectStore* remote,
                                                              const Catalog& catalog) const {
  const Archive archive = archive_of(remote, name);
  const std::optional<Source> damaged = Source{remote, std::nullopt};
  const auto target = moment_.target_of(name);
  if (target.has_error()) return target.error().code == Errc::not_found ? std::nullopt : damaged;
  const auto* const recorded = std::get_if<Recorded>(&*target);
  if (recorded != nullptr ? recorded->txid != catalog.head() : !std::holds_alternative<Latest>(*target)) {
    const auto plan = RestorePlanner(archive, *target).plan();
    if (plan.has_value())
      return std::optional(Source{.remote = remote, .head = plan->point, .has_later_uploads = true});
    if (plan.error().code == Errc::position) return std::optional<Source>();
    if (plan.error().code == Errc::corrupt) return damaged;
    return plan.error();
  }
  const bool has_lost_head = catalog.head() < archive.recorded_head().value_or(Txid(0));
  for (auto object = catalog.objects().rbegin(); object != catalog.objects().rend(); ++object) {
    const auto point = archive.read_point(*object);
    if (point.has_error() && point.error().code != Errc::corrupt) return point.error();
    if (point.has_error()) continue;
    const bool is_head = !has_lost_head && point->txid == catalog.head();
    return std::optional(is_head ? Source{remote, *point} : Source{remote, std::nullopt, *point});
  }
  return damaged;
}

Result<std::map<std::string, Recovery::Sources>> Recovery::find_sources() {
  std::map<std::string, Sources> sources;
  std::vector<std::vector<std::string>> archives;  // of each store
  for (ObjectStore* const remote : stores_) {
    Mutex mutex{"Recovery.sources"};
    auto names =
        find_archives(*remote, {}, [&](const std::string& name, const Catalog& catalog) -> Result<void> {
          if (remote != restore_from_.get() && excluded_.matches(name)) {
            LOG_WARN(
                "{} is not restored, because --backup-exclude matches it and its backup may be old; "
                "`sluice restore` can fetch it",
                name);
            return {};
          }
          TRY_ASSIGN(const auto source, find_source(name, remote, catalog));
          MutexLock lock(mutex);
          if (source) sources[name].push_back(*source);
          return {};
        });
    if (names.has_error()) return with_context(remote->url(), names.error());
    for (const auto& [name, head] : inventories_.at(remote)) {
      const bool has_vanished =
          !name.empty() && !std::ranges::binary_search(*names, name) && moment_.target_of(name).has_value();
      if (has_vanished && (uses_restore_from() || !excluded_.matches(name)))
        sources[name].push_back({remote, std::nullopt});
    }
    archives.push_back(std::move(*names));
  }
  TRY_ASSIGN(const auto own_entries, empty_if_missing(local_.fs().list(local_.fs_dir())));
  const bool has_data = !sources.empty() || !own_entries.empty();
  for (std::size_t i = 0; i < stores_.size(); ++i)
    TRY(refuse_unknown_objects(*stores_[i], archives[i], [&](const std::string& name) {
      return name.empty() ? has_data : sources.contains(name) || is_present(name);
    }));
  for (auto& [name, candidates] : sources)
    std::ranges::stable_sort(candidates, std::greater(), [](const Source& source) {
      const auto& point = source.head ? source.head : source.last_readable;
      return point ? point->timestamp_ms : 0;
    });
  return sources;
}

// A deferred download takes the latest upload. So this defers nothing from --restore-from, and no database
// with later uploads. Nor does it defer a point of Litestream, because record_states() needs a checksum.
void Recovery::defer_if_large(std::vector<std::pair<std::string, Sources>>& missing) {
  deferred_.clear();
  std::uint64_t bytes = 0;
  for (const auto& [name, sources] : missing)
    bytes += sources.front().head ? sources.front().head->size_bytes() : 0;
  if (uses_restore_from() || (missing.size() < kManyDatabases && bytes < kManyBytes)) return;
  for (const auto& [name, sources] : missing)
    if (const Source& first = sources.front(); first.head && first.head->origin && !first.has_later_uploads)
      deferred_.emplace(name, first);
  std::erase_if(missing, [this](const auto& database) { return deferred_.contains(database.first); });
}

Result<void> Recovery::download() {
  TRY_ASSIGN(auto sources, find_sources());
  std::vector<std::pair<std::string, Sources>> missing;
  std::size_t databases = 0;
  unrestorable_.clear();
  for (auto& [name, candidates] : sources) {
    const bool is_deleted = candidates.front().head && candidates.front().head->is_deletion();
    databases += is_deleted ? 0 : 1;
    note_earlier_states(name, candidates);
    if (!is_deleted && !staged_.contains(name) && !is_present(name))
      missing.emplace_back(name, std::move(candidates));
  }
  if (restore_time_ms_ && uses_restore_from() && databases == 0) {
    Tree tree;
    TRY(moment_.read_files(*restore_from_, tree, {}));
    if (tree.entries.size() == tree.entries.count(""))
      return make_error(Errc::not_found, fmt::format("{} had no data at {}; correct --restore-timestamp",
                                                     restore_from_->url(), format_utc(moment_.time_ms())));
  }
  defer_if_large(missing);
  if (missing.empty() && deferred_.empty()) return {};
  LOG_INFO("this node has no data; restoring {} database(s) from the backup",
           missing.size() + deferred_.size());
  TRY(local_.fs().make_directories(staging_dir(local_)));
  const std::size_t parallelism =
      missing.size() < kRequestsForOneDatabase ? kRequestsForOneDatabase : kRequestsForEachOfMany;
  Mutex staged_mutex{"Recovery.staged"};
  TRY(for_each_in_parallel(missing.size(), [&](std::size_t i) -> Result<void> {
    const auto replayed = download_database(missing[i].first, missing[i].second, parallelism);
    if (replayed.has_error() && replayed.error().code != Errc::corrupt) return replayed.error();
    MutexLock lock(staged_mutex);
    if (replayed.has_error()) unrestorable_.emplace(missing[i].first, replayed.error());
    if (replayed.has_value()) staged_[missing[i].first] = *replayed;
    return {};
  }));
  if (restore_from_ != nullptr && !uses_restore_from()) TRY(refuse_interrupted_copy());
  // With nothing else to serve, the node loses nothing by waiting for a repair of the store.
  if (unrestorable_.empty() || unrestorable_.size() < databases) return {};
  const auto& [name, error] = *unrestorable_.begin();
  return make_error(Errc::corrupt,
                    fmt::format("{}; repair the backup, or put another copy of the database at {}",
                                error.message, local_.backing_path(name)));
}

// Withholding the missing databases would help nobody, because the start can simply be repeated.
Result<void> Recovery::refuse_interrupted_copy() const {
  for (ObjectStore* const remote : stores_)
    for (const auto& [name, head] : inventories_.at(remote))
      if (head == kNotUploaded && unrestorable_.contains(name))
        return make_error(
            Errc::corrupt,
            fmt::format("{} lacks {}, because the first start with --restore-from was interrupted; "
                        "remove all objects there to repeat that start",
                        remote->url(), name));
  return {};
}

// I18: the tree is read after the databases, so that it has the files of their last commits. A node that has
// listed files has served, and keeps them.
Result<void> Recovery::download_tree() {
  if (tree_states_) return {};
  std::vector<std::pair<ObjectStore*, Tree>> trees;
  RecoveredStates states;
  for (ObjectStore* const remote : stores_) {
    Tree& tree = trees.emplace_back(remote, Tree()).second;
    TRY(moment_.read_files(*remote, tree, inventories_.at(remote)));
    states.emplace(storage::log_key(""), tree.identity());
  }
  std::ranges::stable_sort(trees, std::greater(), [](const auto& one) {
    return std::pair(one.second.points != 0 && !one.second.damage, one.second.origin.time_ms);
  });
  Tree& latest = trees.front().second;
  // After damage, the files may be older than the databases, whose later commits an undo would erase.
  if (is_within_undo(latest) &&
      std::ranges::any_of(trees, [](const auto& one) { return one.second.damage.has_value(); })) {
    std::string& encoded = latest.entries.at("").attributes;
    storage::Attributes attributes = storage::decode_attributes(encoded).value_or(storage::Attributes());
    attributes.erase(storage::kUndoAttribute);
    encoded = storage::encode_attributes(attributes);
  }
  const bool has_served =
      local_.manifest().file_count() != 0 ||
      (staged_.empty() && deferred_.empty() && latest.origin.cluster == local_.epochs().lineage()->cluster &&
       local_.manifest().version() >= storage::ManifestVersion{latest.origin.epoch, latest.origin.sequence});
  const bool has_intact_tree = latest.points != 0 && !latest.damage;
  for (const auto& [remote, tree] : trees) {
    if (!tree.damage || has_served) continue;
    if (has_intact_tree) {
      LOG_ERROR("{}; taking the files from {}, which may be older", tree.damage->message,
                trees.front().first->url());
      continue;
    }
    const auto packs = list_packs(*remote);
    if (packs.has_error() && packs.error().code != Errc::not_found) return packs.error();
    if ((packs.has_value() && !packs->empty()) || inventories_.at(remote).contains(""))
      return make_error(
          Errc::corrupt,
          fmt::format("the list of files is damaged: {}. To go without the later changes of files, "
                      "remove the points from the damage on in {}, and {}heartbeat",
                      tree.damage->message, kTreeDirectory, kInternalDirectory));
    LOG_ERROR("{}; no file in the backup has content, but directories, links or empty files may be missing",
              tree.damage->message);
  }
  tree_ = has_served && staged_.empty() && deferred_.empty() ? storage::ManifestEntries()
                                                             : std::exchange(latest.entries, {});
  for (auto& [remote, tree] : trees)
    tree.holders.clear();  // the downloads need only the places of the contents
  storage::ManifestEntries missing;
  for (auto it = tree_.begin(); it != tree_.end();) {
    const auto entry = it++;
    if (!entry->second.is_file()) continue;
    const storage::FileVersion own = local_.files().find(entry->first).version;
    const bool is_kept = has_served || (own.size != 0 && !own.has_same_content(entry->second.file));
    auto file = tree_.extract(entry);
    if (!is_kept) missing.insert(std::move(file));
  }
  const std::size_t files = missing.size();
  for (auto source = trees.begin(); source != trees.end() && !missing.empty(); ++source) {
    const std::string& url = source->first->url();
    LOG_INFO("restoring {} file(s) from {}", missing.size(), url);
    storage::ManifestEntries found = missing;
    TRY_ASSIGN(const auto damage,
               download_files(*source->first, source->second, local_, found, [&](std::size_t done) {
                 set_activity(fmt::format("restoring {} of {} files from {}", done, files, url));
               }));
    for (const Error& error : damage) LOG_ERROR("cannot restore a file: {}", error.message);
    std::erase_if(missing, [&found](const auto& entry) { return found.contains(entry.first); });
    tree_.merge(found);
  }
  damaged_files_ = std::move(missing);
  tree_states_ = files != 0 ? states : RecoveredStates();
  return {};
}

// A store that lags or has lost its last upload ends at an earlier state of the same cluster. The primary may
// continue it too, although that state is not the one that it recovers.
void Recovery::note_earlier_states(const std::string& name, const Sources& sources) {
  const auto& latest = sources.front().head;
  if (!latest || !latest->origin) return;
  for (const Source& source : sources) {
    const auto& point = source.head ? source.head : source.last_readable;
    const bool is_of_same_cluster =
        point && point->origin && point->origin->cluster == latest->origin->cluster;
    if (is_of_same_cluster && point->timestamp_ms < latest->timestamp_ms)
      earlier_states_.emplace(storage::log_key(name), point->origin->checksum);
  }
}

// Without the record, the primary may refuse to continue a backup. The node starts even if the store
// is full.
Result<void> Recovery::record_states() {
  RecoveredStates states = *tree_states_;
  states.insert(earlier_states_.begin(), earlier_states_.end());
  for (const auto& [name, replayed] : staged_) states.emplace(storage::log_key(name), replayed.checksum);
  for (const auto& [name, source] : deferred_)
    states.emplace(storage::log_key(name), source.head->origin->checksum);
  for (const auto& [name, error] : unrestorable_) states.emplace(storage::log_key(name), kUnrestorable);
  if (states.empty() || uses_restore_from()) return {};
  for (const auto& remote : remotes_) {
    const auto added = add_recovered_states(*remote, local_.node_id(), states, local_.clock().wall_ms());
    if (added.has_value()) continue;
    if (is_outage(added.error())) return with_context(remote->url(), added.error());
    LOG_WARN("cannot record the recovery in {}, so its backups may need `sluice repair backup`: {}",
             remote->url(), added.error().message);
  }
  return {};
}

Result<Replayed> Recovery::download_database(const std::string& name, const Sources& sources,
                                             std::size_t parallelism) {
  std::vector<Archive> archives;
  for (const Source& source : sources) archives.push_back(archive_of(source.remote, name));
  const auto show_progress = [this, &name](std::uint64_t done, std::uint64_t total) {
    set_activity(fmt::format("restoring {}: {} %", name, done * 100 / total));
    return Result<void>();
  };
  const Result<Target> target = moment_.target_of(name);
  if (target.has_error()) return make_error(Errc::corrupt, target.error().message);
  auto replayed = download_latest(local_, name, archives, {*target, parallelism, show_progress});
  if (moment_.is_latest()) return replayed;
  const auto& planned = sources.front().head;
  if (replayed.has_error() || !planned || replayed->point.txid >= planned->txid) return replayed;
  return make_error(Errc::position, "compaction has just removed a restore point of " + name);
}

bool Recovery::is_present(const std::string& name) const {
  struct stat st{};
  return confined::stat_regular(local_.locate(name), st) == 0 && st.st_size != 0;
}

/// The saved tree, the databases, and any directories that the tree lacks.
storage::ManifestEntries Recovery::take_entries() {
  std::map<std::string, std::optional<Attributes>> databases;
  for (const auto& [name, replayed] : staged_)
    databases[name] = replayed.point.origin ? std::optional(replayed.point.origin->attributes) : std::nullopt;
  for (const auto& [name, source] : deferred_) databases[name] = source.head->origin->attributes;
  storage::ManifestEntries all = std::exchange(tree_, {});
  add_databases(all, databases, local_);
  return all;
}

// Sluice never replicates or captures a socket, and no program can mistake it for an empty database.
Result<void> Recovery::install_deferred(const storage::ManifestEntries& entries) const {
  std::string list;
  std::set<std::string> directories{local_.data_dir()};
  for (const auto& [name, source] : deferred_) {
    const std::string path = local_.backing_path(name);
    if (entries.at(name).type != storage::EntryType::database || is_present(name)) {
      LOG_ERROR("{} was not restored, because its path is in use; fetch it with `sluice restore`", name);
      continue;
    }
    if (const int err = confined::make_node(local_.fs().locate(path), S_IFSOCK); err != 0)
      return errno_error("create " + path, err);
    TRY(storage::set_owner_and_mode(local_.fs().locate(path), entries.at(name)));
    directories.insert(parent_directory(path));
    list +=
        fmt::format("{} {} {} {} {}\n", net::percent_encode(name), net::percent_encode(source.remote->url()),
                    source.head->size_bytes(), source.head->timestamp_ms, source.head->txid.value());
  }
  TRY(storage::sync_paths(local_.fs(), {directories.begin(), directories.end()}, local_.data_dir()));
  return write_file_atomically(local_.fs(), deferred_list_path(local_), as_bytes(list));
}

Result<void> Recovery::install(const storage::Placement& placement) {
  storage::ManifestUpdate update{local_.manifest().version(), false, take_entries()};
  if (update.entries.empty() && unrestorable_.empty()) return {};
  storage::ManifestEntries all;  // of the databases' names
  for (const auto& entry : update.entries)
    if (staged_.contains(entry.first) || deferred_.contains(entry.first)) all.insert(entry);
  for (const auto& [name, entry] : all) {
    if (entry.type != storage::EntryType::database || is_present(name)) continue;
    if (const auto st = local_.stat(name); st && S_ISSOCK(st->st_mode))
      TRY(local_.fs().unlink(local_.backing_path(name)));  // of an interrupted call
    TRY(placement.quarantine(name, "local"));              // an empty file, or leftover side files
    if (deferred_.contains(name)) update.entries.erase(name);
  }
  const auto failures = storage::ManifestApplier(placement).apply(std::move(update));
  if (!failures.empty())
    return with_context("cannot restore " + failures.begin()->first, failures.begin()->second);
  // They stay listed, so that the status reports them and the backup records no removal.
  for (auto& [path, entry] : damaged_files_) {
    entry.file.sequence = 0;
    entry.file.is_open = false;
    local_.files().report(
        path, {"it is damaged in the backup, and was not restored; write it again, or create and remove it"});
  }
  {
    MutexLock lock(local_.manifest().tree_mutex());
    local_.manifest().apply({local_.manifest().version(), false, std::exchange(damaged_files_, {})});
  }
  for (const auto& [name, replayed] : staged_) {
    if (all.at(name).type != storage::EntryType::database || is_present(name)) {
      LOG_ERROR("{} was not restored, because its path is in use; fetch it with `sluice restore`", name);
      continue;
    }
    TRY(place_restored(placement, name, replayed.point));
    LOG_INFO("{}: restored as of {}", name, format_utc(replayed.point.timestamp_ms));
  }
  if (!deferred_.empty()) TRY(install_deferred(all));
  // Last, because the first withheld database ends is_needed().
  for (const auto& [name, error] : unrestorable_) {
    LOG_ERROR("{} was not restored: {}", name, error.message);
    TRY(local_.withhold(name));
  }
  staged_.clear();
  if (deferred_.empty()) remove_downloads(local_);
  return {};
}

}  // namespace sluice::backup
