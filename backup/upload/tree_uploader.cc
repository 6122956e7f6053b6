#include "backup/upload/tree_uploader.h"

#include <algorithm>

#include "backup/archive/pack_reader.h"
#include "base/log.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest_file.h"

namespace sluice::backup {
namespace {

using storage::EntryType;
using storage::ManifestEntry;

constexpr std::uint64_t kPointsPerGeneration = 1000;
constexpr int kMaxPointConflicts = 3;

/// Ignores the fields that a failover or a recovery changes.
bool restores_alike(const ManifestEntry& a, const ManifestEntry& b) {
  return a.type == b.type && a.uid == b.uid && a.gid == b.gid && a.mode == b.mode && a.target == b.target &&
         a.attributes == b.attributes && a.file.id == b.file.id && a.file.has_same_content(b.file) &&
         a.file.modified_ns == b.file.modified_ns;
}

ManifestEntry entry_of(const Tree& tree, const std::string& path) {
  const auto it = tree.entries.find(path);
  return it != tree.entries.end() ? it->second : ManifestEntry();
}

}  // namespace

void TreeUploader::changed() {
  const std::int64_t now_ms = context_.clock.wall_ms();
  std::int64_t none = 0;
  waiting_since_ms_.compare_exchange_strong(none, now_ms);
  MutexLock lock(times_mutex_);
  const auto update = local_.manifest().read(times_cursor_);
  if (!update || update->complete) return;
  for (const auto& [path, entry] : update->entries)
    times_.try_emplace(path, FirstAndLast{now_ms}).first->second.last_ms = now_ms;
  for (const storage::DirectoryMove& move : update->moves) {
    for (const std::string& path : {move.from, move.to}) {
      FirstAndLast& times = times_.try_emplace(path, FirstAndLast{now_ms}).first->second;
      times = {times.first_ms, now_ms, true};
    }
  }
}

Result<TreeOrigin> TreeUploader::upload(const UploadRequest& request, Adoption adoption) {
  MutexLock lock(mutex_);
  if (request.check || request.take_over) is_head_loaded_ = false;
  for (int conflicts = 0;;) {
    Result<void> done = is_head_loaded_ ? Result<void>() : load_head(request.take_over, adoption);
    if (done.has_value() && !first_head_) first_head_ = head_.identity();
    if (done.has_value() && request.check) done = forget_lost_contents();
    if (done.has_value()) done = upload_changes();
    if (done.has_value()) done = leave_first_point_behind();
    if (done.has_value()) {
      uploaded_identity_ = head_.identity().value();
      has_foreign_head_ = head_.points != 0 && head_.origin.cluster != context_.lineage.cluster;
      return head_.origin;
    }
    is_head_loaded_ = false;  // a failed write may have reached the store
    if (done.error().code != Errc::exists || ++conflicts == kMaxPointConflicts) return done.error();
  }
}

Result<void> TreeUploader::skipped() const {
  MutexLock lock(mutex_);
  if (skipped_.empty()) return {};
  return make_error(Errc::io,
                    fmt::format("{} file(s) are left out; this node cannot read {}: {}", skipped_.size(),
                                skipped_.begin()->first, skipped_.begin()->second));
}

// ---- Finding the end of the backup ----

Result<bool> TreeUploader::has_been_continued() {
  MutexLock lock(mutex_);
  TRY_ASSIGN(const auto latest, read_latest_origin(remote_));
  return latest && (latest->cluster != head_.origin.cluster || latest->sequence != head_.origin.sequence);
}

/// A Tree::identity() that the backup has had, or 0.
std::uint64_t TreeUploader::known_end() const {
  return std::max(uploaded_identity_.load(), context_.recorded_end(""));
}

Result<void> TreeUploader::load_head(bool take_over, Adoption adoption) {
  const std::uint64_t known = known_end();
  TRY(read_tree(remote_, kLatestTree, head_, known != 0 ? Inventory{{"", known}} : Inventory()));
  if (!take_over) TRY(check_may_continue(adoption));
  if (head_.damage) LOG_ERROR("{}; writing all files again", head_.damage->message);
  is_head_loaded_ = true;
  cursor_ = 0;
  return {};
}

/// Makes the next upload repeat the files whose pack is missing or too short.
Result<void> TreeUploader::forget_lost_contents() {
  if (head_.contents.empty()) return {};
  TRY_ASSIGN(const auto sizes, list_packs(remote_));
  const auto is_lost = [&sizes](const Extent& extent) {
    const auto size = sizes.find(extent.pack);
    return size == sizes.end() || size->second < extent.offset + extent.length;
  };
  const std::size_t lost = std::erase_if(head_.contents, [&is_lost](const auto& content) {
    return std::ranges::any_of(content.second, is_lost);
  });
  if (lost != 0)
    LOG_ERROR("{} has lost {} version(s) of files; uploading the current ones again", remote_.url(), lost);
  return {};
}

Result<void> TreeUploader::check_may_continue(Adoption adoption) const {
  const storage::Lineage& own = context_.lineage;
  const TreeOrigin& origin = head_.origin;
  if (origin.cluster == own.cluster &&
      (origin.epoch >= own.epochs.front().number || context_.is_fenced_by_lease)) {
    if (!own.is_static() && origin.epoch > own.number())
      return make_error(Errc::stale_epoch,
                        fmt::format("the primary of epoch {} writes {} now", origin.epoch, remote_.url()));
    const storage::Relation relation = storage::compare(
        storage::kManifestKey, {own, own.number(), Txid(local_.manifest().version().sequence)},
        {origin.lineage(), origin.epoch, Txid(origin.sequence)});
    // What an election has discarded stays in the earlier points.
    if (!own.is_static() || relation == storage::Relation::same || relation == storage::Relation::ahead)
      return {};
  }
  const auto lacking = std::ranges::find_if(head_.entries, [this](const auto& entry) {
    return entry.second.is_file() &&
           !local_.manifest().find(entry.first).file.has_same_content(entry.second.file);
  });
  if (lacking == head_.entries.end())
    return adoption == Adoption::allowed ? Result<void>()
                                         : make_error(Errc::busy, "the databases are being compared");
  TRY_ASSIGN(const bool was_recovered, context_.was_recovered("", head_.identity()));
  if (was_recovered) return {};
  TRY_ASSIGN(const bool is_overlap, context_.stop_if_overlap("", origin.time_ms));
  if (is_overlap)
    return make_error(Errc::position, fmt::format("another server has changed {} in the backup at {}, and {}",
                                                  lacking->first, format_utc(origin.time_ms),
                                                  waiting_since_ms_ == 0
                                                      ? "this node has changed no file"
                                                      : "only this node has its own changes of files since " +
                                                            format_utc(waiting_since_ms_)));
  return make_error(
      Errc::position,
      fmt::format("the backup at {} has files that this node lacks, such as {} (as of {}); restore them, use "
                  "another URL, or run `sluice backup take-over` to continue it with this node's files",
                  remote_.url(), lacking->first, format_utc(origin.time_ms)));
}

// ---- Writing ----

TreeOrigin TreeUploader::origin_at(std::int64_t time_ms, std::uint64_t sequence) const {
  const storage::LineageEpoch& epoch = *context_.lineage.current();
  // Times must not decrease, because a restore searches them.
  return {std::max(std::min(time_ms, context_.clock.wall_ms()), head_.origin.time_ms),
          context_.lineage.cluster, epoch.number, epoch.id, sequence};
}

Result<void> TreeUploader::upload_changes() {
  const std::int64_t since_ms = waiting_since_ms_;
  if (!skipped_.empty()) cursor_ = 0;
  skipped_.clear();
  const std::int64_t read_ms = context_.clock.wall_ms();
  storage::ManifestUpdate update = local_.manifest()
                                       .read(cursor_, storage::Manifest::Moves::as_complete_update)
                                       .value_or(storage::ManifestUpdate());
  // After a power failure, the node would take files that only the backup has for another server's.
  (void)local_.manifest_file().sync();
  update.renames.clear();
  update.former.clear();
  for (auto& [path, entry] : update.entries)
    if (entry.type == EntryType::database) entry = {};
  if (std::exchange(update.complete, false))
    for (const auto& [path, entry] : head_.entries) update.entries.try_emplace(path);
  std::erase_if(update.entries, [this](const auto& change) NO_THREAD_SAFETY_ANALYSIS {
    const auto& [path, entry] = change;
    return restores_alike(entry, entry_of(head_, path)) &&
           (entry.file.size == 0 || head_.contents.contains(entry.file.digest));
  });

  const bool starts_over = head_.points == 0 || head_.damage.has_value();
  if (starts_over) {
    TRY_ASSIGN(const auto generations, list_generations(remote_));
    const std::uint64_t last = std::max(generations.empty() ? 0 : generations.back(), known_end() >> 32);
    // After damage, one number stays unused. The gap tells a restore that the states of that time are
    // unknown.
    head_.generation = last == 0 ? 0 : last + 1;
  }
  // Times fall only at the first point of a generation (read_tree()).
  if (is_in_future(head_.origin.time_ms, read_ms)) {
    head_.origin.time_ms = since_ms != 0 ? std::min(since_ms, read_ms) : read_ms;
    if (!starts_over) TRY(begin_generation(origin_at(0, head_.origin.sequence)));
  }
  TRY(upload_contents(update.entries, head_.generation + (starts_over ? 1 : 0)));
  Times times;
  {
    MutexLock lock(times_mutex_);
    times = times_;
  }
  TRY(starts_over ? write_all(update, since_ms != 0 ? since_ms : read_ms)
                  : write_changes(update, times, read_ms));
  {
    MutexLock lock(times_mutex_);
    std::erase_if(times_, [read_ms](const auto& change) { return change.second.last_ms < read_ms; });
    for (auto& [path, later] : times_) later.first_ms = std::max(later.first_ms, read_ms);
  }
  uploaded_end_ = cursor_;
  uploaded_ms_ = head_.origin.time_ms;
  waiting_since_ms_ = 0;
  if (local_.manifest().end() != cursor_) waiting_since_ms_ = read_ms;
  return {};
}

// See ObjectStore::has_conditional_writes(). No point of a new generation depends on an earlier one.
Result<void> TreeUploader::leave_first_point_behind() {
  if (remote_.has_conditional_writes() || has_left_first_point_ || head_.points == 0 ||
      head_.identity() == first_head_)
    return {};
  TRY(begin_generation(head_.origin));
  has_left_first_point_ = true;
  return {};
}

// Begins a generation in an empty or damaged backup.
Result<void> TreeUploader::write_all(const storage::ManifestUpdate& update, std::int64_t time_ms) {
  if (head_.generation == 0 &&
      uploaded_end_ == 0)  // the first restore points of the databases need files too
    for (const auto& database : local_.list())
      if (!database->deleted()) time_ms = std::min(time_ms, database->timestamp_ms());
  const TreeOrigin origin = origin_at(time_ms, update.version.sequence);
  if (!update.entries.empty()) head_.apply(origin, update);
  return head_.entries.empty() ? Result<void>() : begin_generation(origin);
}

/// The last removal of a file that came and went between two uploads, or 0. Such a file may have replaced one
/// that the backup has. That one then stays until this time, so that no restore lacks them both.
std::int64_t TreeUploader::end_of_unseen_files(const storage::ManifestUpdate& update,
                                               const Times& times) const {
  std::int64_t last_ms = 0;
  for (const auto& [path, changed] : times)
    if (!update.entries.contains(path) && !head_.entries.contains(path) &&
        local_.manifest().find(path).type == EntryType::absent)
      last_ms = std::max(last_ms, changed.last_ms);
  return last_ms;
}

std::optional<TreeUploader::FirstAndLast> TreeUploader::times_of(const std::string& path,
                                                                 const Times& times) {
  std::optional<FirstAndLast> all;
  for (std::string above = path;; above = storage::manifest_parent(above)) {
    const auto one = times.find(above);
    if (one != times.end() && (above == path || one->second.has_moved))
      all = !all ? one->second
                 : FirstAndLast{std::min(all->first_ms, one->second.first_ms),
                                std::max(all->last_ms, one->second.last_ms)};
    if (above.empty()) return all;
  }
}

// The upload has only the last version of each file, which may refer to any file that has changed before it.
// Files whose changes overlap in time therefore form one period. Returns the beginnings of the periods.
std::set<std::int64_t> TreeUploader::beginnings_of_periods(const Times& times) {
  std::multimap<std::int64_t, std::int64_t> last_by_first;
  for (const auto& [path, changed] : times) last_by_first.emplace(changed.first_ms, changed.last_ms);
  std::set<std::int64_t> beginnings;
  std::int64_t end_ms = -1;
  for (const auto& [first_ms, last_ms] : last_by_first) {
    if (first_ms > end_ms) beginnings.insert(first_ms);
    end_ms = std::max(end_ms, last_ms);
  }
  return beginnings;
}

// I18: a file must be there from the beginning of its period on, and must not vanish before its removal.
// `read_ms` is when the changes were read from the manifest.
Result<void> TreeUploader::write_changes(const storage::ManifestUpdate& update, const Times& times,
                                         std::int64_t read_ms) {
  if (update.entries.empty()) return {};
  const std::int64_t unseen_until_ms = end_of_unseen_files(update, times);
  const std::set<std::int64_t> beginnings = beginnings_of_periods(times);
  const auto time_of = [&](const std::string& path, const ManifestEntry& entry) -> std::int64_t {
    if (const auto known = times_of(path, times))
      return entry.type == EntryType::absent ? std::max(known->last_ms, unseen_until_ms)
                                             : *std::prev(beginnings.upper_bound(known->first_ms));
    // The change is from before this term. A directory must precede its files.
    if (entry.type == EntryType::directory) return 0;
    return entry.file.published_ms != 0 ? entry.file.published_ms : read_ms;
  };
  ChangeTimes changed;
  std::int64_t first_ms = read_ms;
  for (const auto& [path, entry] : update.entries) {
    changed[path] = std::max(std::min(time_of(path, entry), read_ms), head_.origin.time_ms);
    first_ms = std::min(first_ms, changed[path]);
  }
  const TreeOrigin origin = origin_at(first_ms, update.version.sequence);
  TRY(write_point(remote_, head_.generation, head_.points, origin, update, head_, changed));
  head_.apply(origin, update, changed);
  return head_.points >= kPointsPerGeneration ? begin_generation(head_.origin, update.entries)
                                              : Result<void>();
}

PackWriter TreeUploader::make_writer(std::uint64_t generation) {
  return {remote_,        local_.files().blocks(),     generation, context_.clock.wall_ms(),
          head_.contents, context_.collector.cancelled};
}

// Removes the files that it cannot read from `entries`.
Result<void> TreeUploader::upload_contents(storage::ManifestEntries& entries, std::uint64_t generation) {
  // Each file builds on the last version with its id. After a rename, the old path is in `entries` too.
  std::map<std::uint64_t, storage::FileVersion> bases;
  for (const auto& [path, entry] : entries)
    if (const storage::FileVersion former = entry_of(head_, path).file;
        head_.contents.contains(former.digest))
      bases[former.id] = former;
  struct Upload {
    const std::string& path;
    storage::Revision file;
    storage::Digest base;
    storage::ByteRanges ranges;
  };
  std::vector<Upload> uploads;
  std::uint64_t bytes = 0;
  for (const auto& [path, entry] : entries) {
    if (entry.file.size == 0 || head_.contents.contains(entry.file.digest)) continue;
    Upload upload{path, {entry.file, entry.content}, {}, {}};
    const auto base = bases.find(entry.file.id);
    const auto difference = base != bases.end()
                                ? local_.files().blocks().difference(upload.file, {base->second})
                                : make_error(Errc::not_found, "");
    if (difference.has_value())
      std::tie(upload.base, upload.ranges) = std::pair(base->second.digest, *difference);
    if (difference.has_error()) upload.ranges.add({0, entry.file.size});
    for (const storage::ByteRange& range : upload.ranges.all()) bytes += range.size();
    uploads.push_back(std::move(upload));
  }
  if (context_.waiters != nullptr && bytes != 0 &&
      std::exchange(announced_, head_.identity()) != head_.identity())
    context_.waiters->uploading("", bytes);
  PackWriter packs = make_writer(generation);
  for (const auto& [path, file, base, ranges] : uploads) {
    if (packs.is_pending(file.version.digest) || head_.contents.contains(file.version.digest)) continue;
    const Result<void> added =
        packs.add(file, ranges, base != storage::Digest{} ? head_.contents.at(base) : Extents());
    if (added.has_error() && added.error().code != Errc::not_found) return added;
    if (added.has_error()) skipped_[path] = added.error().message;
  }
  for (const auto& [path, reason] : skipped_) entries.erase(path);
  return packs.finish();
}

Result<void> TreeUploader::begin_generation(TreeOrigin origin,
                                            const storage::ManifestEntries& just_uploaded) {
  const std::uint64_t generation = head_.generation + 1;
  Contents used;
  std::erase_if(head_.entries, [&](const auto& entry) NO_THREAD_SAFETY_ANALYSIS {
    if (entry.second.file.size == 0) return false;
    const auto content = head_.contents.find(entry.second.file.digest);
    if (content != head_.contents.end()) used.insert(*content);
    return content == head_.contents.end();  // it is damaged in the store, and this node cannot read it
  });
  head_.contents = std::move(used);
  // Until the point is written, head_ is no state of the store.
  head_.generation = head_.points = 0;
  if (generation != 1) TRY(repack(generation, just_uploaded));
  storage::ManifestUpdate all{{}, true, std::move(head_.entries)};
  TRY(write_point(remote_, generation, 0, origin, all, head_));
  head_.generation = generation;
  head_.damage.reset();
  head_.apply(origin, all);
  return {};
}

// Uploads the bytes again that keep a mostly unused pack alive, or whose pack is missing. It also joins small
// packs, each of which would cost a restore a request.
Result<void> TreeUploader::repack(std::uint64_t generation, const storage::ManifestEntries& just_uploaded) {
  constexpr std::uint64_t kSmallPackBytes = 1u << 20;
  constexpr std::ptrdiff_t kManySmallPacks = 32;
  TRY_ASSIGN(const auto sizes, list_packs(remote_));
  std::map<PackId, std::uint64_t> used;
  for (const auto& [digest, extents] : head_.contents)
    for (const Extent& extent : extents) used[extent.pack] += extent.length;
  const bool joins_small_packs = std::ranges::count_if(used, [](const auto& pack) {
                                   return pack.second < kSmallPackBytes;
                                 }) >= kManySmallPacks;
  const auto stays = [&](const PackId& pack) {
    const auto size = sizes.find(pack);
    return pack.generation == generation || (size != sizes.end() && 2 * used[pack] >= size->second &&
                                             !(joins_small_packs && used[pack] < kSmallPackBytes));
  };
  PackWriter packs = make_writer(generation);
  for (const auto& [path, entry] : head_.entries) {
    if (entry.file.size == 0 || packs.is_pending(entry.file.digest)) continue;
    const Extents extents = head_.contents.at(entry.file.digest);
    storage::ByteRanges moving;
    for (const Extent& extent : extents)
      if (!stays(extent.pack)) moving.add(extent.range());
    if (moving.all().empty()) continue;
    // A file that is always being written has a later version by now.
    const ManifestEntry own = local_.manifest().find(path);
    const auto kept = just_uploaded.find(path);
    const storage::ContentPtr content = kept != just_uploaded.end()             ? kept->second.content
                                        : own.file.has_same_content(entry.file) ? own.content
                                                                                : nullptr;
    if (content == nullptr) continue;
    const Result<void> added = packs.add({entry.file, content}, moving, extents);
    if (added.has_error() && added.error().code != Errc::not_found) return added;
  }
  return packs.finish();
}

// ---- Verification and retention ----

Result<void> TreeUploader::verify(FunctionRef<bool()> cancelled) {
  Tree tree;
  TRY(read_tree(remote_, kLatestTree, tree));
  TRY_ASSIGN(const auto damaged, find_damaged_files(remote_, tree, cancelled));
  MutexLock lock(mutex_);
  std::optional<Error> first = tree.damage;
  if (tree.damage) head_ = {};
  for (const auto& [digest, error] : damaged) {
    head_.contents.erase(digest);
    if (!first) first = error;
  }
  if (first) is_head_loaded_ = false;
  return first ? Result<void>(*first) : Result<void>();
}

// A point can refer only to the packs of its generation's first point, and to those of its own generation.
Result<bool> TreeUploader::expire() {
  const Policy& policy = context_.policy;
  MutexLock lock(mutex_);
  if (policy.retention_ms == 0) return false;
  if (!is_head_loaded_) {  // an upload has failed, perhaps for lack of space
    const Result<void> loaded = load_head(false, Adoption::deferred);
    if (loaded.has_error()) return is_outage(loaded.error()) ? Result<bool>(loaded.error()) : false;
  }
  if (head_.origin.cluster != context_.lineage.cluster) return false;
  const std::int64_t now_ms = context_.clock.wall_ms();
  if (head_.points > 1 &&
      now_ms - head_.began_ms >= std::min(policy.retention_ms, policy.snapshot_interval_ms)) {
    // A change that waits for its upload must be able to keep its time.
    const std::int64_t since_ms = waiting_since_ms_;
    is_head_loaded_ = false;
    TRY(load_head(false, Adoption::deferred));
    is_head_loaded_ = false;
    const Result<void> begun =
        begin_generation(origin_at(since_ms != 0 ? since_ms : now_ms, head_.origin.sequence));
    if (begun.has_error() && begun.error().code != Errc::no_space) return begun.error();
    is_head_loaded_ = begun.has_value();
  }
  TRY_ASSIGN(std::vector<std::uint64_t> generations, list_generations(remote_));
  std::size_t expired = 0;
  for (std::size_t next = 1; next < generations.size(); ++next) {
    const auto origin = read_first_origin(remote_, generations[next]);
    if (origin.has_error() && origin.error().code == Errc::corrupt) continue;
    TRY(origin);
    if (origin->time_ms > now_ms - policy.retention_ms) break;
    expired = next;
  }
  if (expired == 0) return head_.points > 1 || generations.size() > 1;
  TRY_ASSIGN(const Tree oldest, read_first_point(remote_, generations[expired]));
  TRY_ASSIGN(auto packs, list_packs(remote_));
  for (const auto& [digest, extents] : oldest.contents)
    for (const Extent& extent : extents) packs.erase(extent.pack);
  // The packs go first, because only an expired generation makes this function look for them again.
  std::vector<std::string> keys;
  for (const auto& [pack, size] : packs)
    if (pack.generation < oldest.generation) keys.push_back(pack.key());
  TRY(remote_.remove(std::exchange(keys, {})));
  for (std::size_t i = 0; i < expired; ++i) {
    TRY_ASSIGN(const auto points, remote_.list(generation_directory(generations[i]), ""));
    for (const ObjectInfo& point : points) keys.push_back(point.key);
  }
  TRY(remote_.remove(keys));
  return head_.points > 1 || generations.size() > expired + 1;
}

}  // namespace sluice::backup
