#include "storage/tree/manifest_recorder.h"

#include <algorithm>
#include <cerrno>
#include <deque>
#include <set>

#include "base/check.h"
#include "base/log.h"
#include "storage/tree/decisions.h"
#include "storage/tree/file_placement.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/tree/manifest/local_patterns.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/name_limits.h"
#include "storage/tree/ordinary_files.h"

namespace sluice::storage {
namespace {

/// Replicas reject a manifest over the limit. The mount refuses names long before that (I24), but the tree
/// can also change while no node runs. Once one entry is dropped, so are all later additions, which include
/// the content of a dropped directory.
void drop_excess_entries(const Store& store, ManifestEntries& changes) {
  std::size_t bytes = store.manifest().size_bytes();
  std::string first;
  const std::size_t dropped = std::erase_if(changes, [&](const auto& change) {
    const ManifestEntry old = store.manifest().find(change.first);
    if (old.type != EntryType::absent && change.second.target.size() <= old.target.size() &&
        change.second.attributes.size() <= old.attributes.size())
      return false;
    bytes += encoded_entry_bytes(change.first, change.second);
    if (bytes <= kMaxManifestBytes / 4 * 3) return false;
    if (first.empty()) first = change.first;
    return true;
  });
  if (dropped != 0)
    store.files().report(
        first, {fmt::format("it is one of {} paths that are not replicated, because the list of files "
                            "is full; remove files, and restart the node",
                            dropped)});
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

/// A name keeps its ManifestEntry::listed_at while it is listed, unless a failover has taken its log back.
ListedAt listed_at_of(const Store& store, const std::string& name) {
  const ManifestEntry listed = store.manifest().find(name);
  const auto database = store.find(name);
  if (database == nullptr) return listed.listed_at;
  const DatabaseState state = database->state();
  if (listed.type == EntryType::database && !listed.listed_at.is_after(state)) return listed.listed_at;
  // A node may still have a whole database that a failover has lost.
  const bool may_have_predecessor = state.pos.txid > Txid(1) || state.epoch > Epoch(1);
  return may_have_predecessor ? ListedAt{state.epoch, state.pos.txid} : ListedAt();
}

/// I13: rows that were deleted before a chmod or chown must stay hidden from its new readers. Each database
/// that `changes` opens to more users is therefore listed again, at its present position.
void relist_opened_databases(const Store& store, ManifestEntries& changes) {
  const Manifest& manifest = store.manifest();
  ManifestEntries opened;
  for (const auto& [path, entry] : changes) {
    if (entry.type != EntryType::database && entry.type != EntryType::directory) continue;
    const ManifestEntry listed = manifest.find(path);
    if (listed.type == entry.type && may_grant_more(entry, listed)) opened.merge(manifest.subtree(path));
  }
  for (const auto& [name, listed] : opened) {
    const auto database = listed.type == EntryType::database ? store.find(name) : nullptr;
    if (database == nullptr) continue;
    const DatabaseState state = database->state();
    if (state.pos.txid <= listed.listed_at.txid) continue;
    ManifestEntry& entry = changes.try_emplace(name, listed).first->second;
    if (entry.type == EntryType::database) entry.listed_at = {state.epoch, state.pos.txid};
  }
}

/// Any regular file counts as a database.
Result<ManifestEntry> describe_file(const Store& store, const std::string& path) {
  const confined::Path file = store.locate(path);
  ManifestEntry entry;
  struct stat st{};
  int err = confined::stat(file, st);
  if (err == 0 && S_ISLNK(st.st_mode)) err = confined::read_symlink(file, entry.target);
  if (err == ENOENT || err == ENOTDIR) return ManifestEntry{};
  if (err != 0) return errno_error("stat " + store.backing_path(path), err);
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

/// False for any other regular file. The target of a rename is replicated from the moment the manifest lists
/// the rename, which is before its log has content.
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
      const auto entry = describe_file(store_, rename.to);
      const auto parent = update.entries.find(manifest_parent(rename.to));
      if (entry.has_error()) {
        LOG_WARN("cannot replicate the metadata of '{}': {}", rename.to, entry.error().message);
      } else if (parent != update.entries.end() && parent->second.type == EntryType::directory) {
        ManifestEntry& target = update.entries[rename.to] = *entry;
        if (target.type == EntryType::database) target.listed_at = listed_at_of(store_, rename.to);
      }
    }
    number_files(update.entries, update.version.sequence);
    update.entries = manifest.difference(update);
    drop_excess_entries(store_, update.entries);
    relist_opened_databases(store_, update.entries);

    const std::int64_t oldest_ms = store_.clock().wall_ms() - store_.options().retention.max_age_ms;
    if (auto kept = trim(*manifest.renames(), oldest_ms)) {
      update.complete = true;
      update.renames = std::move(*kept);
      update.entries.merge(manifest.subtree(""));  // the changes take precedence
      std::erase_if(update.entries, [](const auto& entry) { return entry.second.type == EntryType::absent; });
    }
    for (Rename& rename : renames) {
      CHECK(rename.from != rename.to);
      keep_former_entries(manifest, rename.from, update);
      keep_former_entries(manifest, rename.to, update);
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

// I2, I18: a commit may depend on every change of the tree before it.
void ManifestRecorder::sync() const {
  ignore_error(store_.manifest_file().sync(), "it logs its error, and the next call tries again");
}

Result<FileTable::View> ManifestRecorder::publish(const FilePtr& file, bool is_open,
                                                  const Placement& placement, OpenFileRule rule) const {
  CHECK(file != nullptr);
  FileTable& table = store_.files();
  if (!table.view(file).names.empty()) {
    TRY_ASSIGN(FileTable::View published, publish_with_others(file, is_open, placement.access, rule));
    if (!table.view(file).names.empty() || published.file != nullptr) return published;
  }
  const FileTable::PublicationLock publishing(table, file);
  const FileTable::View seen = table.view(file);
  switch (decide_publication(seen, is_open)) {
    case PublicationStep::nothing:
      return FileTable::View();
    case PublicationStep::drop_writes:
      table.apply(seen, FileEvent::writes_dropped);
      return FileTable::View();
    case PublicationStep::discard:
      table.report_refusal(seen);
      table.apply(seen, FileEvent::discard);
      [[fallthrough]];
    case PublicationStep::fail:
      return errno_error("publish a discarded file", EIO);
    case PublicationStep::take_version:
      break;
  }
  TRY_ASSIGN(const FileTable::View taken, table.take_version(file, is_open));
  const Result<void> replaced = replace(taken.version, taken.content, placement, 0);
  if (replaced.has_value() || replaced.error().code == Errc::not_found) return taken;
  table.apply(taken, FileEvent::must_resend);  // no other inode has these writes
  return replaced.error();
}

void ManifestRecorder::publish_all(const MountAccess& access, OpenFileRule rule) const {
  ignore_error(publish_with_others(nullptr, false, &access, rule), "an unpublished file is tried again");
}

// A program's files may only make sense together, as those of an index do. They therefore share one update,
// so that a failover keeps the changes of all or of none. Files without a name are left out: their
// publication can block on the mount.
Result<FileTable::View> ManifestRecorder::publish_with_others(const FilePtr& own, bool is_open,
                                                              const MountAccess* access,
                                                              OpenFileRule rule) const {
  FileTable& table = store_.files();
  std::set<FilePtr> files;  // all threads lock them in this order
  if (own != nullptr) files.insert(own);
  if (own == nullptr || table.view(own).needs_publication(is_open))
    for (const FilePtr& file : table.unpublished_files())
      if (!table.view(file).names.empty()) files.insert(file);
  std::deque<FileTable::PublicationLock> locks;
  for (const FilePtr& file : files) locks.emplace_back(table, file);
  const auto is_being_written = [access](const std::string& name) {
    return access == nullptr || access->is_being_written(name);
  };
  const auto has_writers = [&](const FilePtr& file) {
    return std::ranges::any_of(table.view(file).names, is_being_written);
  };
  const auto is_still_open = [&](const FilePtr& file) {
    return !FileTable::has_closed_writes(file) && has_writers(file);
  };
  const auto is_half_saved = [&](const FilePtr& file) {
    return table.is_being_rewritten(file) && is_still_open(file);
  };
  const auto is_open_copy = [&](const FilePtr& file) {
    const std::vector<std::string> names = table.view(file).names;
    return !names.empty() && is_still_open(file) && is_complete_copy(store_, names.front());
  };
  if (rule == OpenFileRule::unless_rewritten) std::erase_if(files, is_open_copy);
  if (rule == OpenFileRule::unless_rewritten && std::ranges::any_of(files, is_half_saved))
    std::erase_if(files, is_still_open);
  const auto holds_back = [&](const std::string& name) {
    return rule == OpenFileRule::unless_half_saved && is_being_written(name);
  };
  Result<FileTable::View> published = FileTable::View();
  std::vector<FilePtr> taken;
  std::vector<FileTable::View> closed;
  for (const FilePtr& file : files) {
    const FileTable::View before = table.view(file);
    if (file == own && before.state == TrackedFile::State::discarded)
      published = errno_error("publish a discarded file", EIO);
    if (before.names.empty() || !before.needs_publication(file != own || is_open)) continue;
    const bool has_writer = file == own ? is_open : has_writers(file);
    const Result<FileTable::View> version = take_version(file, has_writer, holds_back);
    if (file == own) published = version;
    if (version.has_error() || version->file == nullptr) continue;
    taken.push_back(file);
    if (file != own && !has_writer) closed.push_back(*version);
  }
  record_names(taken);
  for (const FileTable::View& version : closed) table.apply(version, FileEvent::confirmed);
  return published;
}

Result<FileTable::View> ManifestRecorder::take_version(
    const FilePtr& file, bool is_open, FunctionRef<bool(const std::string&)> holds_back) const {
  FileTable& table = store_.files();
  const FileTable::View before = table.view(file);
  // Another node's version may have replaced it just now. Its writes stay, for decide_publication().
  if (before.names.empty()) return FileTable::View();
  if (!is_ordinary_file(store_, before.names.front())) {
    if (table.view(file).names != before.names)
      return take_version(file, is_open, holds_back);  // it has just moved
    table.apply(before, FileEvent::no_longer_ordinary);
    return FileTable::View();
  }
  auto taken = table.take_version_unless_half_saved(file, is_open, holds_back);
  const std::vector<std::string> names = table.view(file).names;
  if (taken.has_error() && names.empty()) return FileTable::View();  // it was removed meanwhile
  if (taken.has_error())
    table.report(names.front(),
                 {"it is not replicated, because it cannot be read: " + taken.error().message});

  return taken;
}

// The move of a directory above carries the listed entries along, and does not look at the files again.
void ManifestRecorder::record_names(const std::vector<FilePtr>& files) const {
  FileTable& table = store_.files();
  for (std::vector<std::string> recorded;;) {
    std::vector<std::string> names;
    for (const FilePtr& file : files) std::ranges::copy(table.view(file).names, std::back_inserter(names));
    if (names == recorded) return;
    for (const std::string& path : names) table.clear_problem(path);
    record(names, Depth::entry);
    recorded = std::move(names);
  }
}

// A client can rename, replace or remove the file at any moment, and the function then begins again.
Result<void> ManifestRecorder::replace(const FileVersion& version, const ContentPtr& content,
                                       const Placement& placement, std::uint64_t base_tag) const {
  CHECK(content != nullptr);
  constexpr int kMaxAttempts = 100;
  FileTable& table = store_.files();
  MutexLock replacing(table.replacement_mutex(version.id));
  for (int attempt = 1;; ++attempt) {
    const FileTable::View former = table.find(version.id);
    if (former.file == nullptr) return make_error(Errc::not_found, "the file has been removed");
    const auto put = [&]() -> Result<void> {
      TRY_ASSIGN(const ManifestEntry present, describe_file(store_, former.names.front()));
      if (!is_ordinary_file(store_, former.names.front()))
        return make_error(Errc::exists, "the file has become a database");
      ManifestEntry entry{EntryType::file,
                          present.uid,
                          present.gid,
                          present.mode,
                          {},
                          version,
                          content,
                          read_attributes(store_.locate(former.names.front()))};
      FilePlacement files{placement, {former.file, base_tag}};
      for (const std::string& path : former.names) {
        TRY(files.put(path, entry, [](const std::string&) { return false; }));
        files.expected.base_tag = 0;  // the first name has decided
      }
      return {};
    };
    const Result<void> placed = put();
    const FileTable::View now = table.find(version.id);
    if (placed.has_error() && attempt < kMaxAttempts &&
        (now.file != former.file || now.names != former.names))
      continue;
    if (placed.has_value() && now.file != nullptr) record_names({now.file});
    if (placed.has_error()) record(now.names, Depth::entry);
    if (placed.has_error() && placed.error().sys_errno == ESTALE && base_tag != 0)
      return make_error(Errc::position, "the file has changed");
    return placed;
  }
}

void ManifestRecorder::record(const std::vector<std::string>& paths, Depth depth) const {
  {
    MutexLock lock(store_.manifest().tree_mutex());
    record_locked(paths, depth);
  }
  store_.manifest_file().save();
}

void ManifestRecorder::record_move(const std::string& from, const std::string& to) const {
  if (MutexLock lock(store_.manifest().tree_mutex()); !record_directory_move({from, to}))
    record_locked({to, from}, Depth::subtree);
  store_.manifest_file().save();
}

// A change below the directory that has come between the rename and this call is reported again under its new
// path.
bool ManifestRecorder::record_directory_move(const DirectoryMove& move) const {
  Manifest& manifest = store_.manifest();
  const auto is_listed_directory = [&](const std::string& path) {
    return manifest.find(path).type == EntryType::directory;
  };
  if (!is_listed_directory(move.from) || !is_listed_directory(manifest_parent(move.to)) ||
      is_at_or_below(move.from, move.to) || is_at_or_below(move.to, move.from) || store_.stat(move.from) ||
      manifest.any_below(move.to, [](const auto&, const auto&) { return true; }))
    return false;
  const auto entry = describe(move.to);
  if (entry.has_error() || entry->type != EntryType::directory || !can_move_whole(store_, move)) return false;
  const ManifestVersion before = manifest.version();
  for (const std::string& path : {move.from, move.to}) store_.files().note_unsynced(path);
  manifest.apply({.version = {std::max(before.epoch, epoch_), before.sequence + 1},
                  .entries = {{move.to, *entry}},
                  .moves = {move}});
  return true;
}

// Adds the present state of `path`, with absent entries for what has gone.
void ManifestRecorder::add_entries(std::string path, Depth depth, ManifestEntries& entries) const {
  const Manifest& manifest = store_.manifest();
  // The call for a renamed directory may be still to come. No entry may precede its directory's entry.
  while (!path.empty() && manifest.find(manifest_parent(path)).type != EntryType::directory) {
    path = manifest_parent(path);
    depth = Depth::subtree;
  }
  scan(path, depth, entries);
  if (depth == Depth::subtree) {
    for (const auto& [listed, entry] : manifest.subtree(path)) entries.try_emplace(listed);
  }
  // A file that was copied before its database has turned out to be a side file.
  if (const auto it = entries.find(path); it != entries.end() && it->second.type == EntryType::database)
    for (const char* suffix : {"-wal", "-shm", "-journal"}) {
      store_.files().forget(path + suffix);
      if (manifest.find(path + suffix).is_file()) entries[path + suffix] = {};
    }
}

void ManifestRecorder::record_locked(const std::vector<std::string>& paths, Depth depth) const {
  Manifest& manifest = store_.manifest();
  ManifestUpdate update;
  for (const std::string& path : paths) add_entries(path, depth, update.entries);
  const ManifestVersion before = manifest.version();
  number_files(update.entries, before.sequence + 1);
  update.entries = manifest.difference(update);
  drop_excess_entries(store_, update.entries);
  relist_opened_databases(store_, update.entries);
  for (const auto& [path, entry] : update.entries) {
    if (entry.type == EntryType::database) continue;
    keep_former_entries(manifest, path, update);
    if (manifest.find(path).type != EntryType::database) store_.files().note_unsynced(path);  // see sync()
  }
  // An election has chosen this manifest over all earlier ones. A static primary's restart decides nothing.
  const bool outranks_others = before.epoch < epoch_ && !store_.epochs().lineage()->is_static();
  if (update.entries.empty() && !outranks_others) return;
  // A new epoch alone is no change that another node could lack.
  update.version = {std::max(before.epoch, epoch_), before.sequence + (update.entries.empty() ? 0u : 1u)};
  CHECK(update.version != before);
  manifest.apply(update);
}

// A name keeps its FileVersion::sequence until it gets another file or other content.
void ManifestRecorder::number_files(ManifestEntries& entries, std::uint64_t sequence) const {
  for (auto& [path, entry] : entries) {
    if (!entry.is_file() || entry.content == nullptr) continue;
    const FileVersion listed = store_.manifest().find(path).file;
    FileVersion& version = entry.file;
    const bool is_listed =
        listed.id == version.id && listed.has_same_content(version) && !listed.is_unconfirmed();
    version.sequence = is_listed ? listed.sequence : sequence;
    version.published_ms = is_listed ? listed.published_ms : store_.clock().wall_ms();
    // An equal entry is no change, so it would go on referring to the bytes of a replaced inode.
    if (is_listed) store_.manifest().set_content(path, entry.content);
  }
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
  // A file that this node has lost stays listed (adopt_files()), until a client reuses its name or a database
  // needs that name for a side file.
  for (const auto& [lost, problem] : store_.files().problems()) {
    if (manifest_parent(lost) != path) continue;
    const ManifestEntry listed = store_.manifest().find(lost);
    if (const std::string database = side_file_base(lost); !database.empty() && store_.is_logged(database))
      store_.files().clear_problem(lost);
    else if (listed.is_file() && listed.content == nullptr &&
             !value_or(store_.fs().exists(store_.backing_path(lost)), true, "the scan below reports it"))
      found.emplace(lost, listed);
  }
  const auto children = store_.fs().list(path.empty() ? store_.fs_dir() : store_.backing_path(path));
  if (children.has_error()) return keep_listed(children.error());
  for (const DirEntry& child : *children)
    scan(path.empty() ? child.name : path + "/" + child.name, depth, found);
}

Result<ManifestEntry> ManifestRecorder::describe(const std::string& path) const {
  TRY_ASSIGN(ManifestEntry entry, describe_file(store_, path));
  // I24: the mount refuses such a path, but an earlier version or another program can have made it.
  if (const Result<void> carried = check_carried({path}, store_.options());
      carried.has_error() && entry.type != EntryType::absent && !store_.options().local.matches(path)) {
    store_.files().report(path, {"it is not replicated: " + carried.error().message});
    return ManifestEntry{};
  }
  if (entry.type == EntryType::database && is_replicated(store_, path)) {
    store_.files().forget(path);
    entry.listed_at = listed_at_of(store_, path);
    return entry;
  }
  // A pattern does not apply to a replicated database, which needs its directories.
  if (store_.options().local.matches(path) &&
      std::ranges::none_of(store_.manifest().subtree(path),
                           [](const auto& below) { return below.second.type == EntryType::database; })) {
    store_.files().forget(path);
    return ManifestEntry{};
  }
  if (entry.type != EntryType::database) store_.files().clear_problem(path);  // it is no regular file
  if (entry.type == EntryType::absent)  // it may have been the directory of a reported file
    for (const auto& [reported, problem] : store_.files().problems())
      if (is_at_or_below(reported, path)) store_.files().clear_problem(reported);
  if (entry.type == EntryType::directory) entry.attributes = read_attributes(store_.locate(path));
  return entry.type == EntryType::database ? describe_ordinary_file(path, std::move(entry)) : entry;
}

// `entry` has the owner and the mode of the regular file at `path`.
ManifestEntry ManifestRecorder::describe_ordinary_file(const std::string& path, ManifestEntry entry) const {
  CHECK(entry.target.empty() && entry.content == nullptr);
  FileTable& table = store_.files();
  FileTable::View file = table.find(path);
  struct stat st{};
  if (file.file == nullptr) {  // a rename has brought it, or a database has ended
    if (!is_ordinary_file(store_, path) || confined::stat(store_.locate(path), st) != 0) return {};
    const FilePtr found = table.track(path, st.st_ino);
    if (found == nullptr) return {};
    if (st.st_size != 0) {
      table.apply(table.view(found), FileEvent::written);
      return {};
    }
    // An emptied database keeps its name on every node.
    file = table.set_version(found, {random_u64(), 0, Hasher().finish(0), modified_ns_of(st)});
  }
  if (!is_ordinary_name(store_, path)) return {};
  if (file.content == nullptr) {  // other nodes keep the former file until this one is published
    if (file.state == TrackedFile::State::unchanged && is_ordinary_file(store_, path))
      table.apply(file, FileEvent::written);
    const ManifestEntry listed = store_.manifest().find(path);
    return listed.is_file() ? listed : ManifestEntry();
  }
  entry.type = EntryType::file;
  entry.attributes = read_attributes(store_.locate(path));
  const bool is_found = file.state == TrackedFile::State::found;
  if (const ManifestEntry listed = store_.manifest().find(path); listed.is_file() && !listed.content) {
    // A damaged file keeps its listed version, without content, until a client changes it (adopt_files()).
    if (is_found) {
      entry.file = listed.file;
      return entry;
    }
    table.clear_problem(path);  // a client has put an intact file in its place
  }
  table.apply(file, FileEvent::listed);
  entry.file = file.version;
  entry.content = file.content;
  return entry;
}

}  // namespace sluice::storage
