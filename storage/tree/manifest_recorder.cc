#include "storage/tree/manifest_recorder.h"

#include <algorithm>
#include <cerrno>

#include "base/log.h"
#include "storage/manifest/manifest_file.h"

namespace sluice::storage {
namespace {

/// Renames can lengthen many paths at once, and replicas reject a manifest over the limit. Once one entry is
/// dropped, so are all later additions, which include the content of a dropped directory.
void drop_excess_entries(const Manifest& manifest, ManifestEntries& changes) {
  std::size_t bytes = manifest.size_bytes();
  const std::size_t dropped = std::erase_if(changes, [&](const auto& change) {
    const ManifestEntry old = manifest.find(change.first);
    if (old.type != EntryType::absent && change.second.target.size() <= old.target.size()) return false;
    bytes += encoded_entry_bytes(change.first, change.second);
    return bytes > kMaxManifestBytes / 4 * 3;
  });
  if (dropped != 0)
    LOG_ERROR(
        "the manifest is full, so the metadata of {} paths is not replicated; remove directories or links "
        "and restart the node",
        dropped);
}

/// The renames that a lagging replica or backup may still need. Dropping any takes a complete update, so the
/// list first grows to twice that number.
std::optional<Renames> trim(const Renames& renames, std::int64_t oldest_ms) {
  constexpr std::ptrdiff_t kMinRenames = 256;
  constexpr std::ptrdiff_t kMaxRenames = 16'384;
  const auto is_recent = [oldest_ms](const Rename& rename) { return rename.first.timestamp_ms >= oldest_ms; };
  const std::ptrdiff_t keep = std::clamp(std::ranges::count_if(renames, is_recent), kMinRenames, kMaxRenames);
  if (std::ssize(renames) < 2 * keep) return std::nullopt;
  return Renames(renames.end() - keep, renames.end());
}

}  // namespace

void ManifestRecorder::record_renames(Renames renames) const {
  if (renames.empty()) return;
  Manifest& manifest = store_.manifest();
  if (manifest.empty()) record_subtree("");
  {
    MutexLock lock(manifest.tree_mutex());
    const ManifestVersion before = manifest.version();
    ManifestUpdate update{{std::max(before.epoch, epoch_), before.sequence + 1}};
    const std::int64_t oldest_ms = store_.clock().wall_ms() - store_.options().retention.max_age_ms;
    if (auto kept = trim(*manifest.renames(), oldest_ms))
      update = {update.version, true, manifest.subtree(""), std::move(*kept)};
    for (Rename& rename : renames) {
      rename.sequence = update.version.sequence;
      update.renames.push_back(std::move(rename));
    }
    manifest.apply(update);
  }
  store_.manifest_file().save();
}

void ManifestRecorder::record_database(const Database& database) const {
  const bool listed = store_.manifest().find(database.name()).type == EntryType::database;
  if (listed == database.deleted()) record_subtree(database.name());
}

void ManifestRecorder::sync() const {
  (void)store_.manifest_file().sync();
}

void ManifestRecorder::record(std::string path, Depth depth) const {
  Manifest& manifest = store_.manifest();
  {
    MutexLock lock(manifest.tree_mutex());
    // The call for a renamed directory may be still to come. No entry may precede its directory's entry.
    while (!path.empty() && manifest.find(manifest_parent(path)).type != EntryType::directory) {
      path = manifest_parent(path);
      depth = Depth::subtree;
    }
    ManifestUpdate update;
    scan(path, depth, update.entries);
    if (depth == Depth::subtree) {
      for (const auto& [listed, entry] : manifest.subtree(path)) update.entries.try_emplace(listed);
    }
    update.entries = manifest.difference(update);
    drop_excess_entries(manifest, update.entries);
    const ManifestVersion before = manifest.version();
    // An election has chosen this manifest over all earlier ones. A static primary's restart decides nothing.
    const bool outranks_others = before.epoch < epoch_ && !store_.epochs().lineage()->is_static();
    if (update.entries.empty() && !outranks_others) return;
    // A new epoch alone is no change that another node could lack.
    update.version = {std::max(before.epoch, epoch_), before.sequence + (update.entries.empty() ? 0u : 1u)};
    manifest.apply(update);
  }
  store_.manifest_file().save();
}

void ManifestRecorder::scan(const std::string& path, Depth depth, ManifestEntries& found) const {
  const auto keep_listed = [&](const Error& error) {
    LOG_WARN("cannot replicate the metadata of '{}': {}", path, error.message);
    found.merge(store_.manifest().subtree(path));
  };
  const auto entry = describe(path);
  if (entry.has_error()) return keep_listed(entry.error());
  if (entry->type == EntryType::absent) return;
  found.emplace(path, *entry);
  if (entry->type != EntryType::directory || depth == Depth::entry) return;
  const auto children = store_.fs().list(backing(path));
  if (children.has_error()) return keep_listed(children.error());
  for (const DirEntry& child : *children)
    scan(path.empty() ? child.name : path + "/" + child.name, depth, found);
}

Result<ManifestEntry> ManifestRecorder::describe(const std::string& path) const {
  if (path.size() > kMaxManifestPath) return make_error(Errc::too_large, "the path is too long");
  const confined::Path file = store_.fs().locate(backing(path));
  ManifestEntry entry;
  struct stat st {};
  int err = confined::stat(file, st);
  if (err == 0 && S_ISLNK(st.st_mode)) err = confined::read_symlink(file, entry.target);
  if (err == ENOENT || err == ENOTDIR) return ManifestEntry{};
  if (err != 0) return errno_error("stat " + backing(path), err);
  if (S_ISDIR(st.st_mode)) {
    entry.type = EntryType::directory;
  } else if (S_ISLNK(st.st_mode)) {
    entry.type = EntryType::symlink;
  } else {
    const auto database = store_.find(path);
    const bool replicated = database != nullptr ? !database->deleted() : store_.is_damaged(path);
    if (!replicated || !S_ISREG(st.st_mode)) return ManifestEntry{};
    entry.type = EntryType::database;
  }
  entry.uid = st.st_uid;
  entry.gid = st.st_gid;
  entry.mode = st.st_mode & replicated_mode_bits(entry.type);
  return entry;
}

std::string ManifestRecorder::backing(const std::string& path) const {
  return path.empty() ? store_.fs_dir() : store_.backing_path(path);
}

}  // namespace sluice::storage
