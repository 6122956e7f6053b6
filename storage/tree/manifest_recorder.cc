#include "storage/tree/manifest_recorder.h"

#include <algorithm>
#include <cerrno>
#include <set>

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

/// The directories above the sources and the targets, including the root.
std::set<std::string> directories_of(const Renames& renames) {
  std::set<std::string> directories;
  for (const Rename& rename : renames) {
    for (std::string path : {rename.from, rename.to}) {
      do {
        path = manifest_parent(path);
      } while (directories.insert(path).second);
    }
  }
  return directories;
}

/// Describes the absolute path `backing`. Any regular file counts as a database.
Result<ManifestEntry> describe_file(FileSystem& fs, const std::string& backing) {
  const confined::Path file = fs.locate(backing);
  ManifestEntry entry;
  struct stat st {};
  int err = confined::stat(file, st);
  if (err == 0 && S_ISLNK(st.st_mode)) err = confined::read_symlink(file, entry.target);
  if (err == ENOENT || err == ENOTDIR) return ManifestEntry{};
  if (err != 0) return errno_error("stat " + backing, err);
  if (S_ISDIR(st.st_mode)) {
    entry.type = EntryType::directory;
  } else if (S_ISLNK(st.st_mode)) {
    entry.type = EntryType::symlink;
  } else if (S_ISREG(st.st_mode)) {
    entry.type = EntryType::database;
  } else {
    return ManifestEntry{};
  }
  entry.uid = st.st_uid;
  entry.gid = st.st_gid;
  entry.mode = st.st_mode & replicated_mode_bits(entry.type);
  return entry;
}

/// False for a local file. The target of a rename is replicated from the moment the manifest lists the
/// rename, which is before its log has content.
bool is_replicated(Store& store, const std::string& name) {
  const auto database = store.find(name);
  if (database == nullptr) return store.is_damaged(name);
  const DatabaseState state = database->state();
  if (state.commit != 0) return true;
  const auto renames = store.manifest().renames();
  return std::ranges::any_of(
      *renames, [&](const Rename& rename) { return rename.to == name && !rename.is_included_in(state); });
}

}  // namespace

// I13: a successor may complete the renames with no later update, so this one also has the owners and modes
// of the targets, and the directories that have moved with them.
void ManifestRecorder::record_renames(Renames renames) const {
  if (renames.empty()) return;
  Manifest& manifest = store_.manifest();
  if (manifest.empty()) record_subtree("");
  {
    MutexLock lock(manifest.tree_mutex());
    const ManifestVersion before = manifest.version();
    ManifestUpdate update{{std::max(before.epoch, epoch_), before.sequence + 1}};
    for (const std::string& directory : directories_of(renames)) {
      if (update.entries.contains(directory)) continue;  // it has moved with a directory above
      const auto entry = describe(directory);
      const bool has_moved = entry.has_value() && entry->type != manifest.find(directory).type;
      scan(directory, has_moved ? Depth::subtree : Depth::entry, update.entries);
      if (!has_moved) continue;
      for (const auto& [listed, old] : manifest.subtree(directory)) update.entries.try_emplace(listed);
    }
    for (const Rename& rename : renames) {
      const auto entry = describe_file(store_.fs(), backing(rename.to));
      const auto parent = update.entries.find(manifest_parent(rename.to));
      if (entry.has_error()) {
        LOG_WARN("cannot replicate the metadata of '{}': {}", rename.to, entry.error().message);
      } else if (parent != update.entries.end() && parent->second.type == EntryType::directory) {
        update.entries[rename.to] = *entry;
      }
    }
    update.entries = manifest.difference(update);
    drop_excess_entries(manifest, update.entries);

    const std::int64_t oldest_ms = store_.clock().wall_ms() - store_.options().retention.max_age_ms;
    if (auto kept = trim(*manifest.renames(), oldest_ms)) {
      update.complete = true;
      update.renames = std::move(*kept);
      update.entries.merge(manifest.subtree(""));  // the changes take precedence
      std::erase_if(update.entries, [](const auto& entry) { return entry.second.type == EntryType::absent; });
    }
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
  TRY_ASSIGN(ManifestEntry entry, describe_file(store_.fs(), backing(path)));
  if (entry.type == EntryType::database && !is_replicated(store_, path)) return ManifestEntry{};
  return entry;
}

std::string ManifestRecorder::backing(const std::string& path) const {
  return path.empty() ? store_.fs_dir() : store_.backing_path(path);
}

}  // namespace sluice::storage
