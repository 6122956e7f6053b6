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

constexpr std::uint64_t kMaxPointsPerGeneration = INT32_MAX;  ///< see point_number()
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
  if (request.check) TRY(check_store());
  MutexLock lock(mutex_);
  if (request.take_over) is_head_loaded_ = false;
  for (int conflicts = 0;;) {
    Result<void> done = is_head_loaded_ ? Result<void>() : load_head(request.take_over, adoption);
    if (done.has_value() && !first_head_) first_head_ = head_.identity();
    if (done.has_value()) done = upload_changes(request.check);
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
  TRY_ASSIGN(const auto latest, read_latest_origin(remote_));
  MutexLock lock(mutex_);
  return latest && (latest->cluster != head_.origin.cluster || latest->sequence != head_.origin.sequence);
}

/// A Tree::identity() that the backup has had, or 0.
std::uint64_t TreeUploader::known_end() const {
  return std::max(uploaded_identity_.load(), context_.recorded_end(""));
}

Result<void> TreeUploader::load_head(bool take_over, Adoption adoption) {
  const std::uint64_t known = known_end();
  const Inventory inventory = known != 0 ? Inventory{{"", known}} : Inventory();
  const bool is_continued = head_.points != 0;
  TRY(read_tree(remote_, kLatestTree, head_, inventory));
  if (head_.damage && is_continued) {  // write_all() needs the places of the contents
    head_ = {};
    TRY(read_tree(remote_, kLatestTree, head_, inventory));
  }
  if (!head_.damage) head_.embedded.clear();
  if (!take_over) TRY(check_may_continue(adoption));
  if (head_.damage) LOG_ERROR("{}; writing all files again", head_.damage->message);
  is_head_loaded_ = true;
  cursor_ = 0;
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

Result<void> TreeUploader::upload_changes(bool checks_all) {
  const std::int64_t since_ms = waiting_since_ms_;
  const bool starts_over = head_.points == 0 || head_.damage.has_value();
  std::uint64_t new_generation = 0;
  if (starts_over) {
    TRY_ASSIGN(const auto generations, list_generations(remote_));
    const std::uint64_t last = std::max(generations.empty() ? 0 : generations.back(), known_end() >> 32);
    // After damage, one number stays unused. The gap tells a restore that the states of that time are
    // unknown.
    new_generation = last == 0 ? 1 : last + 2;
  }
  const std::int64_t now_ms = context_.clock.wall_ms();
  // Times fall only at the first point of a generation (read_tree()).
  if (is_in_future(head_.origin.time_ms, now_ms)) {
    head_.origin.time_ms = since_ms != 0 ? std::min(since_ms, now_ms) : now_ms;
    if (!starts_over) TRY(repeat_in_next_generation(origin_at(0, head_.origin.sequence)));
  }
  if (head_.points >= kMaxPointsPerGeneration && !starts_over) TRY(repeat_in_next_generation(head_.origin));

  if (!skipped_.empty() || !damaged_ids_.empty()) cursor_ = 0;
  if (!damaged_ids_.empty())
    for (const auto& [path, entry] : head_.entries)
      if (damaged_ids_.contains(entry.file.id)) head_.contents.erase(entry.file.digest);
  skipped_.clear();
  const std::int64_t read_ms = context_.clock.wall_ms();
  Points changes{{Point()}};
  storage::ManifestUpdate& update = changes.points.front().update;
  update = local_.manifest()
               .read(cursor_, storage::Manifest::Moves::as_complete_update)
               .value_or(storage::ManifestUpdate());
  // After a power failure, the node would take files that only the backup has for another server's.
  ignore_error(local_.manifest_file().sync(), "a full disk must not stop the backup");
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

  TRY(upload_contents(changes, starts_over ? point_number(new_generation, 0) : head_.identity().value()));
  Times times;
  {
    MutexLock lock(times_mutex_);
    times = times_;
  }
  add_modifications(changes.points.front(), times, checks_all || starts_over);
  TRY(starts_over ? write_all(changes, new_generation, since_ms != 0 ? since_ms : read_ms)
                  : write_changes(changes, times, read_ms));
  damaged_ids_.clear();
  kept_for_retry_.clear();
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

// Nothing reports a change of these times, so an upload reads those around its changes, and a check reads
// all. The times alone are no reason to continue another cluster's backup.
void TreeUploader::add_modifications(Point& point, const Times& times, bool checks_all) const {
  if (point.update.entries.empty() && (!checks_all || head_.origin.cluster != context_.lineage.cluster))
    return;
  std::set<std::string> paths;
  for (const auto& [path, changed] : times) paths.insert({path, storage::manifest_parent(path)});
  for (const auto& [path, entry] : point.update.entries) paths.insert({path, storage::manifest_parent(path)});
  if (checks_all) {
    for (const auto& [path, known] : head_.modifications) paths.insert(path);
    local_.manifest().for_each([&paths](const std::string& path, const ManifestEntry& entry) {
      if (!entry.is_file()) paths.insert(path);
    });
  }
  paths.erase("");  // a restore leaves the time of its output directory alone
  for (const std::string& path : paths) {
    const EntryType type = local_.manifest().find(path).type;
    const auto database = type == EntryType::database ? local_.find(path) : nullptr;
    Modification now{0, database != nullptr ? database->pos().checksum : Checksum()};
    if (const auto st =
            database != nullptr || type == EntryType::directory ? local_.stat(path) : std::nullopt)
      now.time_ns = storage::modified_ns_of(*st);
    const auto known = head_.modifications.find(path);
    if (now != (known != head_.modifications.end() ? known->second : Modification()))
      point.modifications[path] = now;
  }
}

// See ObjectStore::has_conditional_writes(). No point of a new generation depends on an earlier one.
Result<void> TreeUploader::leave_first_point_behind() {
  if (remote_.has_conditional_writes() || has_left_first_point_ || head_.points == 0 ||
      head_.identity() == first_head_)
    return {};
  TRY(repeat_in_next_generation(head_.origin));
  has_left_first_point_ = true;
  return {};
}

// Begins a generation in an empty or damaged backup.
Result<void> TreeUploader::write_all(Points& changes, std::uint64_t generation, std::int64_t time_ms) {
  if (generation == 1 && uploaded_end_ == 0)  // the first restore points of the databases need files too
    for (const auto& database : local_.list())
      if (!database->deleted()) time_ms = std::min(time_ms, database->timestamp_ms());
  const Point& point = changes.points.front();
  const TreeOrigin origin = origin_at(time_ms, point.update.version.sequence);
  if (head_.entries.empty() && point.update.entries.empty()) return {};
  Tree state = std::exchange(head_, {});
  state.embedded.merge(changes.packs);
  state.apply(point);
  return begin_generation(generation, origin, state);
}

// It reads the state again, because head_ does not know where the contents are.
Result<void> TreeUploader::repeat_in_next_generation(TreeOrigin origin) {
  const Checksum expected = std::exchange(head_, {}).identity();
  Tree state;
  TRY(read_tree(remote_, kLatestTree, state));
  if (state.damage || state.identity() != expected)
    return make_error(Errc::exists, "the list of files in " + remote_.url() + " has changed meanwhile");
  return begin_generation(state.generation + 1, origin, state);
}

Result<void> TreeUploader::begin_generation(std::uint64_t generation, const TreeOrigin& origin,
                                            const Tree& state) {
  Points complete = state.to_complete_point();
  complete.points.front().origin = origin;
  TRY(write_points(remote_, {generation}, complete));
  head_ = {generation};
  head_.apply(complete.points.front());
  written_ = head_.identity();
  return {};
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
Result<void> TreeUploader::write_changes(Points& changes, const Times& times, std::int64_t read_ms) {
  Point& point = changes.points.front();
  const storage::ManifestUpdate& update = point.update;
  if (update.entries.empty() && point.modifications.empty()) return {};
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
  std::int64_t first_ms = read_ms;
  for (const auto& [path, entry] : update.entries) {
    point.times[path] = std::max(std::min(time_of(path, entry), read_ms), head_.origin.time_ms);
    first_ms = std::min(first_ms, point.times[path]);
  }
  // Without a change of the manifest, the update has no version.
  point.origin =
      origin_at(first_ms, update.version.sequence != 0 ? update.version.sequence : head_.origin.sequence);
  return append(changes);
}

// I15. Merges free indexes, so a successful write does not prove that the point is the last one. A
// successor's first point is pinned, and keeps its index until it expires. A listing is therefore needed only
// after this uploader's own first point, and after a long pause.
Result<void> TreeUploader::append(Points& changes) {
  Point& point = changes.points.front();
  point.is_pinned = written_ != head_.identity();
  const std::uint64_t index = head_.points;
  TRY(write_points(remote_, {head_.generation, index, index}, changes));
  const std::int64_t retention_ms = context_.policy.retention_ms;
  const bool is_old = retention_ms != 0 && context_.clock.wall_ms() - head_.origin.time_ms > retention_ms / 2;
  if (point.is_pinned || is_old) {
    TRY_ASSIGN(const PointObjects later, list_points(remote_, head_.generation, index + 1));
    if (!later.empty()) return make_error(Errc::exists, "another node has continued " + remote_.url());
  }
  for (auto& [path, content] : point.contents) content = {};  // head_ keeps only the digests
  head_.apply(point);
  written_ = head_.identity();
  return {};
}

// Stores the bytes that the backup lacks, and lists the content of each file in the point. Removes the files
// that it cannot read from the point.
Result<void> TreeUploader::upload_contents(Points& changes, std::uint64_t first_use) {
  Point& point = changes.points.front();
  if (std::exchange(retry_number_, first_use) != first_use) kept_for_retry_.clear();
  // Each file builds on the last version with its id. After a rename, the old path is in the point too.
  std::map<std::uint64_t, storage::FileVersion> bases;
  for (const auto& [path, entry] : point.update.entries)
    if (const storage::FileVersion former = entry_of(head_, path).file;
        head_.contents.contains(former.digest))
      bases[former.id] = former;
  struct Upload {
    storage::Revision file;
    storage::ByteRanges ranges{};
    ListedContent content{};
    Result<void> outcome = make_error(Errc::cancelled, "");
  };
  std::map<storage::Digest, Upload> uploads;
  std::vector<Upload*> in_order;  // of their paths, in which a restore asks for them
  std::uint64_t bytes = 0;
  for (const auto& [path, entry] : point.update.entries) {
    const storage::Digest& digest = entry.file.digest;
    const bool is_stored = head_.contents.contains(digest) || kept_for_retry_.contains(digest);
    if (entry.file.size == 0 || is_stored || uploads.contains(digest)) continue;
    Upload& upload = uploads.emplace(digest, Upload{{entry.file, entry.content}}).first->second;
    const auto base = bases.find(entry.file.id);
    const auto difference = base != bases.end()
                                ? local_.files().blocks().difference(upload.file, {base->second})
                                : make_error(Errc::not_found, "");
    if (difference.has_value())
      std::tie(upload.content.base, upload.ranges) = std::pair(base->second.digest, *difference);
    if (difference.has_error()) upload.ranges.add({0, entry.file.size});
    for (const storage::ByteRange& range : upload.ranges.all()) bytes += range.size();
    in_order.push_back(&upload);
  }
  if (context_.waiters != nullptr && bytes != 0 &&
      std::exchange(announced_, head_.identity()) != head_.identity())
    context_.waiters->uploading("", bytes);

  const bool is_embedded = bytes <= kMaxEmbeddedPackBytes;
  PackWriter packs(remote_, first_use, context_.clock.wall_ms(), is_embedded ? &changes.packs : nullptr);
  Result<void> written;
  for (auto next = in_order.begin(); next != in_order.end() && written.has_value(); ++next) {
    Upload& upload = **next;
    upload.outcome = write_file(upload.file, upload.ranges, packs, upload.content.extents);
    if (upload.outcome.has_error() && upload.outcome.error().code != Errc::not_found)
      written = upload.outcome;
  }
  if (written.has_value()) written = packs.finish();
  for (const auto& [digest, upload] : uploads)
    if (!is_embedded && upload.outcome.has_value() && packs.has_stored(upload.content.extents))
      kept_for_retry_[digest] = upload.content;
  TRY(written);

  for (const auto& [path, entry] : point.update.entries) {
    const storage::Digest& digest = entry.file.digest;
    if (const auto upload = uploads.find(digest); upload != uploads.end()) {
      if (upload->second.outcome.has_error()) skipped_[path] = upload->second.outcome.error().message;
      if (upload->second.outcome.has_value()) point.contents[path] = upload->second.content;
    } else if (const auto kept = kept_for_retry_.find(digest); kept != kept_for_retry_.end()) {
      point.contents[path] = kept->second;
    } else if (entry.file.size != 0) {
      point.contents[path] = {digest, {{0, entry.file.size}}};
    }
  }
  for (const auto& [path, reason] : skipped_) point.update.entries.erase(path);
  return {};
}

/// Writes the `ranges` of `file`, after comparing them with its digests. Its other bytes get extents without
/// a pack. Errc::not_found if this node cannot read the file; `packs` is then still usable.
Result<void> TreeUploader::write_file(const storage::Revision& file, const storage::ByteRanges& ranges,
                                      PackWriter& packs, Extents& extents) const {
  for (storage::ByteRange rest{0, file.version.size}; !rest.empty();) {
    const auto [part, is_new] = ranges.first_part(rest);
    rest.begin = part.end;
    if (!is_new) {
      extents.push_back({part.begin, part.size()});
      continue;
    }
    Result<void> written;
    const Result<void> read =
        local_.files().blocks().read_verified(file, part, [&](std::uint64_t position, ByteView bytes) {
          return written = context_.collector.cancelled()
                               ? make_error(Errc::cancelled, "the backup has stopped")
                               : packs.write(position, bytes, extents);
        });
    if (written.has_error() && written.error().code == Errc::not_found)
      return make_error(Errc::unavailable, written.error().message);
    TRY(written);
    if (read.has_error()) return make_error(Errc::not_found, read.error().message);
  }
  return {};
}

// ---- Checking the store, while uploads go on ----

/// Makes the next upload repeat the points that are lost, and the files whose pack is missing or too short.
Result<void> TreeUploader::check_store() {
  const std::uint64_t uploaded_before = uploaded_identity_;
  Tree stored;
  TRY(read_tree(remote_, kLatestTree, stored));
  std::map<PackId, std::uint64_t> sizes;
  if (!stored.contents.empty()) {
    TRY_ASSIGN(sizes, list_packs(remote_));
  }
  for (const auto& [pack, bytes] : stored.embedded) sizes[pack] = bytes->size();
  const auto is_lost = [&sizes](const Extent& extent) {
    return sizes[extent.pack] < extent.offset + extent.length;
  };
  std::set<storage::Digest> lost;
  for (const auto& [digest, extents] : stored.contents)
    if (std::ranges::any_of(extents, is_lost)) lost.insert(digest);
  if (!lost.empty()) LOG_ERROR("{} has lost {} file(s); uploading them again", remote_.url(), lost.size());
  note_findings(stored, uploaded_before, lost);
  return {};
}

Result<void> TreeUploader::verify(FunctionRef<bool()> cancelled) {
  const std::uint64_t uploaded_before = uploaded_identity_;
  Tree stored;
  TRY(read_tree(remote_, kLatestTree, stored));
  TRY_ASSIGN(const auto errors, find_damaged_files(remote_, stored, cancelled));
  std::set<storage::Digest> damaged;
  for (const auto& [digest, error] : errors) damaged.insert(digest);
  note_findings(stored, uploaded_before, damaged);
  if (stored.damage) return *stored.damage;
  return errors.empty() ? Result<void>() : errors.begin()->second;
}

// The files are noted by their ids, because later versions may have built on the damaged ones meanwhile.
void TreeUploader::note_findings(const Tree& stored, std::uint64_t uploaded_before,
                                 const std::set<storage::Digest>& damaged) {
  MutexLock lock(mutex_);
  for (const auto& [path, entry] : stored.entries)
    if (damaged.contains(entry.file.digest)) damaged_ids_.insert(entry.file.id);
  if (stored.damage || !damaged.empty()) kept_for_retry_.clear();
  const bool is_recent =
      uploaded_before <= stored.identity().value() && stored.identity() <= head_.identity();
  const bool has_same_writer =
      stored.origin.cluster == head_.origin.cluster && stored.origin.epoch_id == head_.origin.epoch_id;
  if (is_recent && has_same_writer && !stored.damage) return;
  head_ = {};
  is_head_loaded_ = false;
}

}  // namespace sluice::backup
