#include "backup/recovery.h"

#include <algorithm>

#include "backup/archive/recovered_states.h"
#include "backup/archive/unknown_objects.h"
#include "backup/restore/partial_file.h"
#include "backup/restore/tree_download.h"
#include "base/log.h"
#include "base/parallel.h"
#include "storage/sqlite/database_header.h"
#include "storage/tree/manifest_applier.h"

namespace sluice::backup {
namespace {

constexpr auto kRecoveryRetry = std::chrono::seconds(2);
/// Failing for the same reason is logged once in this many attempts.
constexpr unsigned kAttemptsPerLogLine = 30;
constexpr std::size_t kRequestsForOneDatabase = 8;
constexpr std::size_t kRequestsForEachOfMany = 2;

std::string staging_dir(const storage::Store& local) {
  return local.data_dir() + "/restore";
}

Result<void> place_database(const storage::Placement& placement, const std::string& name,
                            const std::string& staged, std::uint32_t page_size) {
  FileSystem& fs = placement.store.fs();
  std::array<std::byte, sqlite::kDatabaseHeaderSize> header{};
  TRY_ASSIGN(const auto file, fs.open(staged, {}));
  TRY(file->read_at(0, header));
  const std::string path = placement.store.backing_path(name);
  if (!sqlite::looks_like_database(header)) {
    // Capture learns an encrypted database's page size from a WAL that is longer than its header. SQLite
    // ignores the incomplete frame.
    TRY(placement.put(name, staged, page_size));
    TRY_ASSIGN(const auto wal, fs.open(path + "-wal", {.write = true}));
    TRY(wal->truncate(sqlite::kWalHeaderSize + 1));
    return wal->sync_data();
  }
  TRY(storage::ManifestApplier(placement).prepare_database(name, staged));
  TRY(fs.rename(staged, path));
  placement.forget_all(name);
  return fs.sync_directory(parent_directory(path));
}

}  // namespace

void Recovery::remove_downloads(const storage::Store& local) {
  const auto files = local.fs().list(staging_dir(local));
  if (files.has_error()) return;
  for (const DirEntry& file : *files) (void)local.fs().unlink(staging_dir(local) + "/" + file.name);
  (void)local.fs().remove_directory(staging_dir(local));
}

bool Recovery::is_needed(const storage::Store& local) {
  const auto databases = local.list();
  return local.damaged().empty() &&
         std::ranges::all_of(databases, [](const auto& database) { return database->pos().txid == Txid(0); });
}

Recovery::Recovery(storage::Store& local, std::vector<std::unique_ptr<ObjectStore>> remotes)
    : local_(local), remotes_(std::move(remotes)), thread_([this] { run(); }) {}

Recovery::~Recovery() {
  {
    MutexLock lock(mutex_);
    state_ = State::cancelled;
    changed_.notify_all();
  }
  for (const auto& remote : remotes_) remote->cancel();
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

void Recovery::run() {
  std::optional<Errc> last_code;
  for (unsigned attempt = 0;; ++attempt) {
    Result<void> done = download();
    if (done.has_value()) done = download_tree();
    if (done.has_value()) done = record_states();
    MutexLock lock(mutex_);
    if (state_ == State::cancelled) return;
    if (done.has_value()) {
      state_ = State::downloaded;
      changed_.notify_all();
      return;
    }
    activity_ = "this node has no data and waits for its backup: " + done.error().message;
    if (std::exchange(last_code, done.error().code) != done.error().code ||
        attempt % kAttemptsPerLogLine == 0)
      LOG_ERROR("{}; to start empty instead, remove --backup", activity_);
    const MonotonicTime until = deadline_in(
        done.error().code == Errc::corrupt ? kRecoveryRetry * kAttemptsPerLogLine : kRecoveryRetry);
    while (state_ != State::cancelled && changed_.wait_until(mutex_, until)) {
    }
  }
}

Result<std::map<std::string, Recovery::Sources>> Recovery::find_sources() {
  std::map<std::string, Sources> sources;
  std::vector<std::vector<std::string>> archives;  // of each store
  for (const auto& remote : remotes_) {
    const Result<void> prepared = remote->prepare_for_writing();
    auto names = prepared.has_value() ? find_archives(*remote) : prepared.error();
    if (names.has_error()) return with_context(remote->url(), names.error());
    archives.push_back(*names);
    std::vector<std::optional<RestorePoint>> heads(names->size());
    TRY(for_each_in_parallel(names->size(), [&](std::size_t i) -> Result<void> {
      const Archive archive(*remote, (*names)[i]);
      TRY_ASSIGN(const Catalog catalog, archive.list());
      if (catalog.empty()) return make_error(Errc::unavailable, archive.url() + " has just been removed");
      const auto head = archive.read_point(*catalog.objects().rbegin());
      if (head.has_value()) heads[i] = *head;
      return head.has_value() || head.error().code == Errc::corrupt ? Result<void>() : head.error();
    }));
    for (std::size_t i = 0; i < heads.size(); ++i) sources[(*names)[i]].push_back({remote.get(), heads[i]});
  }
  const bool has_data = !sources.empty() || !value_or(local_.fs().list(local_.fs_dir()), {}).empty();
  for (std::size_t i = 0; i < remotes_.size(); ++i)
    TRY(refuse_unknown_objects(*remotes_[i], archives[i], [&](const std::string& name) {
      return name.empty() ? has_data : sources.contains(name) || is_present(name);
    }));
  for (auto& [name, candidates] : sources)
    std::ranges::stable_sort(candidates, std::greater(), [](const Source& source) {
      return source.head ? source.head->timestamp_ms : 0;
    });
  return sources;
}

Result<void> Recovery::download() {
  TRY_ASSIGN(auto sources, find_sources());
  std::vector<std::pair<std::string, Sources>> missing;
  std::size_t databases = 0;
  unrestorable_.clear();
  for (auto& [name, candidates] : sources) {
    const bool is_deleted = candidates.front().head && candidates.front().head->is_deletion();
    databases += is_deleted ? 0 : 1;
    if (!is_deleted && !staged_.contains(name) && !is_present(name))
      missing.emplace_back(name, std::move(candidates));
  }
  if (missing.empty()) return {};
  LOG_INFO("this node has no data; restoring {} database(s) from the backup", missing.size());
  TRY(local_.fs().make_directories(staging_dir(local_)));
  const std::size_t parallelism =
      missing.size() < kRequestsForOneDatabase ? kRequestsForOneDatabase : kRequestsForEachOfMany;
  Mutex staged_mutex;
  TRY(for_each_in_parallel(missing.size(), [&](std::size_t i) -> Result<void> {
    const auto replayed = download_database(missing[i].first, missing[i].second, parallelism);
    if (replayed.has_error() && replayed.error().code != Errc::corrupt) return replayed.error();
    MutexLock lock(staged_mutex);
    if (replayed.has_error()) unrestorable_.emplace(missing[i].first, replayed.error());
    if (replayed.has_value()) staged_[missing[i].first] = *replayed;
    return {};
  }));
  // With nothing else to serve, the node loses nothing by waiting for a repair of the store.
  if (unrestorable_.empty() || unrestorable_.size() < databases) return {};
  const auto& [name, error] = *unrestorable_.begin();
  return make_error(Errc::corrupt,
                    fmt::format("{}; repair the backup, or put another copy of the database at {}",
                                error.message, local_.backing_path(name)));
}

// I18: the tree is read after the databases, so that it has the files of their last commits. A node that has
// listed files has served, and keeps them.
Result<void> Recovery::download_tree() {
  if (tree_states_) return {};
  std::vector<std::pair<ObjectStore*, Tree>> trees;
  RecoveredStates states;
  for (const auto& remote : remotes_) {
    Tree& tree = trees.emplace_back(remote.get(), Tree()).second;
    TRY(read_tree(*remote, kLatestTree, tree));
    states.emplace(storage::log_key(""), tree.identity());
  }
  std::ranges::stable_sort(trees, std::greater(), [](const auto& one) {
    return std::pair(one.second.points != 0 && !one.second.damage, one.second.origin.time_ms);
  });
  const Tree& latest = trees.front().second;
  const bool has_served =
      local_.manifest().file_count() != 0 ||
      (staged_.empty() && latest.origin.cluster == local_.epochs().lineage()->cluster &&
       local_.manifest().version() >= storage::ManifestVersion{latest.origin.epoch, latest.origin.sequence});
  const bool has_intact_tree = latest.points != 0 && !latest.damage;
  for (const auto& [remote, tree] : trees)
    if (tree.damage && !has_served && !has_intact_tree)
      return make_error(Errc::corrupt, tree.damage->message +
                                           "; put it back, or go without the later changes of files by "
                                           "removing it and the objects after it in " +
                                           kTreeDirectory);
  tree_ = has_served && staged_.empty() ? storage::ManifestEntries() : latest.entries;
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

// Without the record, the primary may refuse to continue a backup. The node starts even if the store
// is full.
Result<void> Recovery::record_states() {
  RecoveredStates states = *tree_states_;
  for (const auto& [name, replayed] : staged_) states.emplace(storage::log_key(name), replayed.checksum);
  for (const auto& [name, error] : unrestorable_) states.emplace(storage::log_key(name), kUnrestorable);
  if (states.empty()) return {};
  for (const auto& remote : remotes_) {
    const auto added = add_recovered_states(*remote, local_.node_id(), states, local_.clock().wall_ms());
    if (added.has_value()) continue;
    if (is_outage(added.error())) return with_context(remote->url(), added.error());
    LOG_WARN("cannot record the recovery in {}, so its backups may need `sluice backup take-over`: {}",
             remote->url(), added.error().message);
  }
  return {};
}

Result<Replayed> Recovery::download_database(const std::string& name, const Sources& sources,
                                             std::size_t parallelism) {
  for (auto source = sources.begin();; ++source) {
    const Archive archive(*source->remote, name);
    PartialFile file(local_.fs(), staged_path(name), archive.url());
    const auto show_progress = [this, &archive](std::uint64_t done, std::uint64_t total) {
      set_activity(fmt::format("restoring {}: {} %", archive.url(), done * 100 / total));
      return Result<void>();
    };
    const auto replayed = replay(archive, {Latest{}, parallelism, show_progress}, file);
    if (replayed.has_value()) {
      for (const Error& damage : replayed->damage)
        LOG_ERROR("{}; other objects have replaced it", damage.message);
      file.discard();
      return replayed;
    }
    if (replayed.error().code != Errc::corrupt) return replayed.error();
    file.remove();
    if (source + 1 == sources.end()) return replayed.error();
    LOG_ERROR("{}; trying the next store, which may be older", replayed.error().message);
  }
}

bool Recovery::is_present(const std::string& name) const {
  struct stat st {};
  return confined::stat_regular(local_.fs().locate(local_.backing_path(name)), st) == 0 && st.st_size != 0;
}

std::string Recovery::staged_path(const std::string& name) const {
  return staging_dir(local_) + "/" + storage::escape_name(name) + ".partial";
}

/// The saved tree, the databases, and any directories that the tree lacks.
storage::ManifestEntries Recovery::entries() const {
  using storage::EntryType;
  storage::ManifestEntries all = tree_;
  struct stat root {};
  (void)confined::stat(local_.fs().locate(local_.fs_dir()), root);
  for (const auto& [name, replayed] : staged_) {
    const auto& origin = replayed.point.origin;
    const Attributes attributes = origin ? origin->attributes : Attributes{root.st_uid, root.st_gid, 0644};
    all.erase(all.lower_bound(name + "/"), all.lower_bound(name + "0"));  // '0' follows '/'
    all[name] = {EntryType::database, attributes.uid, attributes.gid, attributes.mode};
  }
  for (const auto& [name, replayed] : staged_) {
    const storage::ManifestEntry database = all[name];
    for (std::string path = storage::manifest_parent(name); !path.empty();
         path = storage::manifest_parent(path))
      if (all[path].type != EntryType::directory)
        all[path] = {EntryType::directory, database.uid, database.gid, 0700};
  }
  return all;
}

Result<void> Recovery::install(const storage::Placement& placement) {
  const storage::ManifestEntries all = entries();
  if (all.empty() && unrestorable_.empty()) return {};
  for (const auto& [name, replayed] : staged_)
    if (!is_present(name)) TRY(placement.quarantine(name, "local"));  // an empty file, or leftover side files
  const auto failures = storage::ManifestApplier(placement).apply({local_.manifest().version(), false, all});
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
    TRY(place_database(placement, name, staged_path(name), replayed.point.page_size));
    LOG_INFO("{}: restored as of {}", name, format_utc(replayed.point.timestamp_ms));
  }
  // Last, because the first withheld database ends is_needed().
  for (const auto& [name, error] : unrestorable_) {
    LOG_ERROR("{} was not restored: {}", name, error.message);
    TRY(local_.withhold(name));
  }
  staged_.clear();
  remove_downloads(local_);
  return {};
}

}  // namespace sluice::backup
