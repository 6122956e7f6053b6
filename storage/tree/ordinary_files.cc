#include "storage/tree/ordinary_files.h"

#include <sys/xattr.h>

#include <map>
#include <set>
#include <unordered_map>
#include <unordered_set>

#include "base/check.h"
#include "base/log.h"
#include "base/parallel.h"
#include "storage/sqlite/database_format.h"
#include "storage/sqlite/journal.h"
#include "storage/sqlite/sparse_file.h"
#include "storage/sqlite/wal_format.h"
#include "storage/sqlite/wal_index.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/content/overwrite_marks.h"
#include "storage/tree/decisions.h"
#include "storage/tree/fence_mark.h"
#include "storage/tree/file_placement.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/manifest_applier.h"
#include "storage/tree/name_limits.h"
#include "storage/tree/own_access.h"
#include "storage/tree/start_repairs.h"
#include "storage/types/database_name.h"
#include "storage/walk_tree.h"

namespace sluice::storage {
namespace {

constexpr const char* kFilesStoppedFile = "/files-stopped";
constexpr const char* kDamaged =
    "a power failure has damaged it; copy it from another node or from .history into the mount, or keep its "
    "present content with `touch`";
constexpr const char* kLost =
    "it is missing from this node's data directory; write it again, or create and remove it";

struct Head {
  Bytes bytes;
  std::uint64_t file_size = 0;
  bool has_hard_links = false;
};

/// nullopt unless `path` is a regular file. The bytes are missing if it cannot be read.
std::optional<Head> read_head(const Store& store, const std::string& path) {
  const confined::Path file = store.locate(path);
  struct stat st{};
  if (confined::stat_regular(file, st) != 0) return std::nullopt;
  Head head{Bytes(sqlite::kHeadSize), static_cast<std::uint64_t>(st.st_size), st.st_nlink > 1};
  UniqueFd fd;
  std::size_t done = 0;
  if (st.st_size != 0 && confined::open_regular(file, O_RDONLY, 0, fd) == 0)
    read_all(fd.get(), 0, head.bytes, done);
  head.bytes.resize(done);
  return head;
}

bool has_database(const Store& store, const std::string& name) {
  const auto database = store.find(name);
  return database != nullptr ? !database->deleted() : store.is_damaged(name);
}

/// True if SQLite may be using the file `path`, so that `path`-wal and the like are its side files.
bool may_have_side_files(const Store& store, const std::string& path) {
  if (has_database(store, path)) return true;
  const auto head = read_head(store, path);
  return head &&
         (store.find(path) != nullptr || all_zero(head->bytes) || sqlite::looks_like_database(head->bytes)) &&
         check_new_database(store, path).has_value();
}

/// False if SQLite cannot have written `head` to a side file with this name. It writes some headers last.
bool may_be_side_file(const std::string& path, ByteView head) {
  constexpr std::size_t kMagicSize = sizeof(std::uint32_t);
  if (all_zero(head.first(std::min(head.size(), kMagicSize)))) return true;
  const bool is_index = path.ends_with("-shm");
  if (head.size() < kMagicSize) return is_index;  // the first connection cuts it to three bytes
  const auto magic = load_be<std::uint32_t>(head.data());
  if (is_index) return sqlite::has_wal_index_version(head);
  if (path.ends_with("-wal")) return magic == sqlite::kWalMagicLittle || magic == sqlite::kWalMagicBig;
  return path.ends_with("-journal") ? sqlite::has_journal_magic(head) : as_text(head).starts_with('/');
}

bool has_fence_mark(const Store& store, const std::string& path) {
  UniqueFd file;
  return confined::open_regular(store.locate(path), O_RDONLY, 0, file) == 0 &&
         ::fgetxattr(file.get(), kFenceMarkAttribute, nullptr, 0) >= 0;
}

/// True if `path` has been replicating as an ordinary file. It does so until a change log takes over.
bool is_known_file(const Store& store, const std::string& path) {
  return store.files().find(path).file != nullptr || store.manifest().find(path).is_file();
}

/// The WAL with frames, or the journal of an unfinished transaction, beside `path`; otherwise "".
std::string side_file_with_pages(const Store& store, const std::string& path) {
  const auto wal = read_head(store, path + "-wal");
  if (wal && wal->bytes.size() > sqlite::kWalHeaderSize && sqlite::parse_wal_header(wal->bytes).has_value())
    return path + "-wal";
  const auto journal = store.fs().open(store.backing_path(path) + "-journal", {});
  if (journal.has_error()) return "";
  return value_or(sqlite::journal_page_size(**journal), 0, "bytes lose nothing") != 0 ? path + "-journal"
                                                                                      : "";
}

/// SQLite never writes the page that has its lock bytes, so no change log has it.
bool has_empty_lock_page(const Store& store, const std::string& path, const sqlite::DatabaseFormat& format) {
  const std::uint32_t index = lock_page(format.page_size).value() - 1;
  if (format.file_pages <= index) return true;
  Bytes page(format.page_size);
  UniqueFd fd;
  return confined::open_regular(store.locate(path), O_RDONLY, 0, fd) == 0 &&
         read_full(fd.get(), std::uint64_t{index} * format.page_size, page, path).has_value() &&
         all_zero(page);
}

bool is_refused_as_sparse(const Store& store, const std::string& path, const sqlite::DatabaseFormat& format) {
  UniqueFd fd;
  return store.options().refuses_sparse_databases &&
         format.file_pages > sqlite::most_plausible_pages(0, format.page_size) && !store.is_logged(path) &&
         confined::open_regular(store.locate(path), O_RDONLY, 0, fd) == 0 &&
         format.file_pages > sqlite::most_plausible_pages(sqlite::data_bytes(fd.get()), format.page_size);
}

/// SQLite writes whole pages, but a first transaction can write other pages before page 1.
bool may_be_written_by_sqlite(const Store& store, const std::string& path) {
  const auto head = read_head(store, path);
  return head && head->file_size % sqlite::kHeadSize == 0 &&
         (sqlite::looks_like_database(head->bytes) || all_zero(head->bytes) ||
          sqlite::may_be_encrypted_database(head->bytes, head->file_size));
}

enum class ReplicatedBy { nothing, bytes, pages };

ReplicatedBy find_replication(const Store& store, const std::string& path) {
  const auto file = is_ordinary_name(store, path) ? store.stat(path) : std::nullopt;
  if (!file || !S_ISREG(file->st_mode)) return ReplicatedBy::nothing;
  if (has_database(store, path)) return ReplicatedBy::pages;
  if (file->st_size == 0) return ReplicatedBy::bytes;
  if (!is_known_file(store, path))
    return fits_in_pages(store, path) ? ReplicatedBy::pages : ReplicatedBy::bytes;
  // Capture is about to log the file if it has seen a write, which leaves a marker, a journal or WAL frames.
  // At a start, a file that the table lacks can also be in a first transaction, whose log has been lost.
  if (store.find(path) == nullptr && store.files().find(path).file != nullptr) return ReplicatedBy::bytes;
  const std::string side = side_file_with_pages(store, path);
  const bool has_side_file = !side.empty() && !is_ordinary_name(store, side) && fits_in_pages(store, path);
  const bool has_marker = value_or(store.markers().exists(Marker::rescan, path), false, "bytes lose nothing");
  // The marker of a deleted database can outlive it, so the file must also look like SQLite's work.
  return has_side_file || (has_marker && may_be_written_by_sqlite(store, path)) ? ReplicatedBy::pages
                                                                                : ReplicatedBy::bytes;
}

/// Unconfirms the entry of a file that this node has lost, so that it differs from the other nodes' entries.
void mark_as_lacking(ManifestEntry& entry) {
  CHECK(entry.is_file());
  entry.file.sequence = FileVersion::kUnconfirmed;
  entry.file.is_found = true;
}

/// Returns `entry` with the version that a node has found. A file without an entry keeps its owner and mode.
ManifestEntry with_version(const Store& store, ManifestEntry entry, const FileTable::View& found,
                           std::uint64_t sequence) {
  CHECK(found.content != nullptr && !found.names.empty());
  if (const auto st = entry.is_file() ? std::nullopt : store.stat(found.names.front()))
    entry = {EntryType::file, st->st_uid, st->st_gid, st->st_mode & replicated_mode_bits(EntryType::file)};
  entry.type = EntryType::file;
  entry.file = found.version;
  entry.file.sequence = sequence;
  entry.content = found.content;
  entry.attributes = read_attributes(store.locate(found.names.front()));
  return entry;
}

bool is_marked_as_lacking(const ManifestEntry& entry) {
  return entry.file.is_unconfirmed() && entry.file.is_found;
}

/// True if the machine has stopped while files may have had unsynced changes. Call it once.
Result<bool> detect_power_failure(Store& store, bool is_hot_restart) {
  const Result<void> removed = store.fs().unlink(store.data_dir() + kFilesStoppedFile);
  if (removed.has_error() && removed.error().code == Errc::not_found)
    return store.machine_restarted() && !is_hot_restart;
  TRY(removed);
  TRY(unlink_if_exists(store.fs(), store.data_dir() + kOverwriteMarksFile));
  TRY(store.fs().sync_directory(store.data_dir()));
  return false;
}

struct FoundFile {
  FilePtr file;
  std::uint64_t id = 0;
  std::uint64_t former_id = 0;    ///< differs from `id` if another inode has it too
  bool has_listed_stamp = false;  ///< it has the size and the time of its first name's entry
  bool has_listed_bytes = false;  ///< it begins with the content that the manifest lists for its first name
};

/// What adopt_files() has learnt about the backing tree.
struct Survey {
  bool is_hot_restart = false;
  bool has_lost_power = false;
  std::vector<FoundFile> found{};      ///< the files that may not be their listed version
  std::set<FilePtr> short_of_bytes{};  ///< those of them that do not begin with their listed bytes
  std::set<std::string> damaged{};     ///< see find_damaged_files()
  std::vector<std::string> listed{};   ///< the names of the manifest's ordinary files
  std::vector<std::string> added{};    ///< the names of unlisted files that have bytes
  std::vector<std::string> waiting{};  ///< the names that may need an entry, depending on the mount's clients
  std::map<std::string, std::uint64_t> doubtful_rights{};  ///< see restore_rights()
};

/// Fills Survey::found and Survey::doubtful_rights. The names of each file after its first one are `waiting`.
Result<void> track_files(Store& store, Survey& survey) {
  FileTable& table = store.files();
  std::vector<FoundFile>& unknown = survey.found;
  std::unordered_set<std::uint64_t> ids;
  std::unordered_map<ino_t, std::string> linked;
  std::string directory;
  UniqueFd directory_fd;  // saves two of three system calls for each file
  TRY_ASSIGN(const Bytes marks,
             empty_if_missing(read_file(store.fs(), store.data_dir() + kOverwriteMarksFile, 1 << 16)));
  TRY(walk_tree(store.fs(), store.fs_dir(), [&](const std::string& path) -> Result<void> {
    const std::string backing = store.backing_path(path);
    if (std::exchange(directory, parent_directory(backing)) != directory &&
        confined::open(store.fs().locate(directory), O_PATH | O_DIRECTORY, 0, directory_fd) != 0)
      directory_fd.reset();
    struct stat st{};
    if (confined::stat_regular(directory_fd
                                   ? confined::Path{directory_fd.get(), path.substr(path.rfind('/') + 1)}
                                   : store.fs().locate(backing),
                               st) != 0)
      return {};
    const ManifestEntry listed = store.manifest().find(path);
    // The size and the time can reach the disk without the content.
    const bool is_unsynced = survey.has_lost_power && store.manifest_file().unsynced_at_load().contains(path);
    const bool is_in_doubt = is_marked_as_lacking(listed) || is_unsynced ||
                             (survey.has_lost_power && is_marked_as_overwritten(marks, listed.file.id));
    const bool has_listed_stamp = listed.is_file() && listed.file.modified_ns == modified_ns_of(st) &&
                                  listed.file.size == static_cast<std::uint64_t>(st.st_size);
    const bool is_unchanged = !is_in_doubt && has_listed_stamp;
    if (!is_unchanged && !is_ordinary_file(store, path)) return {};
    const bool has_other_rights = (st.st_mode & 0777) != with_own_access(listed.mode, st) ||
                                  (::geteuid() == 0 && (st.st_uid != listed.uid || st.st_gid != listed.gid));
    if (listed.is_file() && store.last_role() == Role::replica && (has_other_rights || is_unsynced))
      survey.doubtful_rights[path] = read_file_id(store.fs().locate(backing));
    if (st.st_nlink > 1 && !linked.try_emplace(st.st_ino, path).second) {
      table.link(linked[st.st_ino], path, [] { return 0; });
      survey.waiting.push_back(path);
      return {};
    }
    if (is_unchanged && ids.insert(listed.file.id).second)
      table.adopt(path, st.st_ino, listed.file);
    else if (const FilePtr file = table.track(path, st.st_ino))
      unknown.push_back(
          {.file = file,
           .former_id = is_unchanged ? listed.file.id : read_file_id(store.fs().locate(backing)),
           .has_listed_stamp = has_listed_stamp});
    return {};
  }));
  // The manifest may lack a rename, so the inode's own id counts first. A copy of a file can have the same
  // one.
  const auto claim = [&ids](FoundFile& found, std::uint64_t id) {
    if (found.id == 0 && id != 0 && ids.insert(id).second) found.id = id;
  };
  std::ranges::stable_partition(unknown, &FoundFile::has_listed_stamp);
  for (FoundFile& found : unknown) claim(found, found.former_id);
  for (FoundFile& found : unknown) {
    claim(found, store.manifest().find(table.view(found.file).names.front()).file.id);
    claim(found, random_u64());
  }
  return {};
}

void hash_found_file(Store& store, FoundFile& found, bool is_hot_restart) {
  const FilePtr& file = found.file;
  FileTable& table = store.files();
  MutexLock lock(file->publication_mutex());
  table.set_id(file, found.id);
  const std::string path = table.view(file).names.front();
  auto taken = table.take_version(file, false);
  if (taken.has_error()) return table.report(path, {"it cannot be read: " + taken.error().message});
  table.apply(*taken, FileEvent::confirmed);
  CHECK(taken->has_version() && taken->content != nullptr);
  ManifestEntry listed = store.manifest().find(path);
  listed.file.id = found.id;
  found.has_listed_bytes = listed.is_file() && (listed.file.has_same_content(taken->version) ||
                                                begins_with(taken->content, listed.file));
  if (listed.is_file() && listed.file.has_same_content(taken->version)) {
    table.set_version(file, listed.file);
    set_modified_ns(store.locate(path), listed.file.modified_ns);
    return;
  }
  FileVersion& version = taken->version;
  if (listed.is_file()) {
    version.is_found = !found.has_listed_bytes && !is_hot_restart;
    if (version.is_found) LOG_WARN("{} differs from its last published version", path);
  }
  table.apply(table.set_version(file, version), FileEvent::found_at_start);
}

/// Returns those of the `listed` paths whose file is damaged. A file that begins with its listed bytes has
/// lost nothing. Neither has one with the listed version of another name: the manifest lacks its rename.
std::set<std::string> find_damaged_files(const Store& store, const std::vector<std::string>& listed,
                                         const std::set<FilePtr>& short_of_bytes, bool has_lost_power) {
  std::set<std::pair<std::uint64_t, Digest>> listed_versions;
  std::map<std::string, FileVersion> suspects;
  for (const std::string& path : listed) {
    const ManifestEntry entry = store.manifest().find(path);
    const FileTable::View found = store.files().find(path);
    listed_versions.emplace(entry.file.id, entry.file.digest);
    if (found.content != nullptr && !short_of_bytes.contains(found.file)) continue;
    // A program expects a crash in a file that it has open. Only an election could find a better version.
    if (entry.file.is_open && store.epochs().lineage()->is_static() && !is_marked_as_lacking(entry)) continue;
    if (found.content != nullptr && (has_lost_power || is_marked_as_lacking(entry)))
      suspects.emplace(path, found.version);
  }
  std::set<std::string> damaged;
  for (const auto& [path, version] : suspects)
    if (!listed_versions.contains({version.id, version.digest})) damaged.insert(path);
  return damaged;
}

/// True if the listed file `path` is missing, and this node has not removed it.
bool is_lost(const Store& store, const std::string& path, const ManifestEntry& listed, bool is_hot_restart,
             bool has_lost_power) {
  CHECK(listed.is_file());
  if (read_head(store, path)) return false;       // it has become a database or a local file
  if (listed.file.is_unconfirmed()) return true;  // as an earlier start has found
  if (is_hot_restart) return false;
  if (store.last_role() != Role::primary) return true;
  // The entry of a new file can survive without the file. Replicas may have confirmed it, and an election
  // that chose this manifest would remove it from them.
  if (has_lost_power && store.manifest_file().unsynced_at_load().contains(path))
    return !store.epochs().lineage()->is_static();
  struct stat directory{};
  std::string above = manifest_parent(path);
  while (confined::stat(store.locate(above), directory) != 0 && !above.empty())
    above = manifest_parent(above);
  // Without the time of the node's end, as after a power failure, only an empty tree shows a loss.
  const std::string life = store.data_dir() + std::string(kLifeFile);
  struct stat ended{};
  if (as_text(value_or(read_file(store.fs(), life, kEnded.size()), {}, "the time is unknown")) != kEnded ||
      confined::stat(store.fs().locate(life), ended) != 0)
    return store.manifest().file_count() > 1 &&
           value_or(store.fs().list(store.fs_dir()), {}, "other nodes keep lost files").empty();
  return std::pair(directory.st_ctim.tv_sec, directory.st_ctim.tv_nsec) >
         std::pair(ended.st_mtim.tv_sec, ended.st_mtim.tv_nsec);
}

bool is_unlisted(const Manifest& manifest, const std::string& path) {
  return manifest.find(path).type == EntryType::absent &&
         manifest.find(manifest_parent(path)).type == EntryType::directory;
}

/// Enters all ordinary files in the FileTable. Each is then `unchanged`, or `found` with a new version.
Result<Survey> survey_files(Store& store, bool is_hot_restart) {
  Survey survey{.is_hot_restart = is_hot_restart};
  TRY_ASSIGN(survey.has_lost_power, detect_power_failure(store, is_hot_restart));
  TRY(track_files(store, survey));
  if (survey.found.size() > 1000) LOG_INFO("reading {} new or changed files", survey.found.size());
  TRY(for_each_in_parallel(survey.found.size(), [&](std::size_t i) -> Result<void> {
    hash_found_file(store, survey.found[i], is_hot_restart);
    return {};
  }));
  // After a hot restart, clients may have either inode open, and the stream finishes the change.
  for (const FoundFile& found : survey.found)
    if (!is_hot_restart && found.former_id != 0 && found.former_id != found.id)
      TRY(rejoin_twin(store, found.file, found.former_id));
  restore_rights(store, survey.doubtful_rights);
  for (const FoundFile& found : survey.found)
    if (!found.has_listed_bytes) survey.short_of_bytes.insert(found.file);
  store.manifest().for_each([&survey](const std::string& path, const ManifestEntry& entry) {
    if (entry.is_file()) survey.listed.push_back(path);
  });
  survey.damaged = find_damaged_files(store, survey.listed, survey.short_of_bytes, survey.has_lost_power);
  return survey;
}

/// Many tools omit extended attributes when they copy a data directory. That loss must not replicate.
void restore_extended_attributes(const Store& store) {
  store.manifest().for_each([&store](const std::string& path, const ManifestEntry& entry) {
    if (!entry.attributes.empty() && read_attributes(store.locate(path)).empty())
      write_attributes(store.locate(path), entry.attributes);
  });
}

/// Puts each name that the manifest lacks into Survey::added or Survey::waiting, or removes it.
void sort_unlisted_files(Store& store, Survey& survey) {
  FileTable& table = store.files();
  // An empty file waits, because a connection may expect a database in it. A replica's cold start has no
  // connections, and the primary sends an empty file again if it has one. But an empty file may be the new
  // name of a missing file, and this node may become the primary.
  const auto is_missing = [&table](const std::string& path) { return table.find(path).file == nullptr; };
  const bool removes_empty_files = !survey.is_hot_restart && store.last_role() == Role::replica &&
                                   std::ranges::none_of(survey.listed, is_missing);
  const Placement placement{store, nullptr};
  for (const FoundFile& one : survey.found) {
    const FileTable::View found = table.view(one.file);
    for (const std::string& path : found.names) {
      if (!is_unlisted(store.manifest(), path)) continue;
      if (found.version.size != 0)
        survey.added.push_back(path);
      else if (found.content != nullptr && removes_empty_files)
        ignore_error(FilePlacement{placement}.remove(path), "an empty file has no data");
      else
        survey.waiting.push_back(path);
    }
  }
}

OnDisk find_on_disk(const Store& store, const Survey& survey, const std::string& path) {
  const ManifestEntry entry = store.manifest().find(path);
  const FileTable::View found = store.files().find(path);
  if (found.file == nullptr) {
    const auto is_new_name = [&](const std::string& name) {
      return store.manifest().find(name).file.id != entry.file.id;
    };
    if (std::ranges::any_of(store.files().find(entry.file.id).names, is_new_name)) return OnDisk::removed;
    return is_lost(store, path, entry, survey.is_hot_restart, survey.has_lost_power) ? OnDisk::lost
                                                                                     : OnDisk::removed;
  }
  if (found.content == nullptr) return OnDisk::unreadable;
  if (!entry.is_file()) return OnDisk::unlisted_file;
  if (entry.file == found.version) return OnDisk::listed_version;
  if (survey.damaged.contains(path)) return OnDisk::damaged;
  return found.state == TrackedFile::State::found ? OnDisk::other_content : OnDisk::other_version;
}

/// Carries out the Adoption of one name. A change of its entry goes into `update`.
void adopt_name(Store& store, const Survey& survey, const std::string& path, Adoption adoption,
                ManifestUpdate& update) {
  const FileTable::View found = store.files().find(path);
  ManifestEntry entry = store.manifest().find(path);
  switch (adoption) {
    case Adoption::keep_entry:
      store.manifest().set_content(path, found.content);
      break;
    case Adoption::ask_clients: {
      const ContentPtr bytes = survey.short_of_bytes.contains(found.file) ? nullptr : found.content;
      store.manifest().set_content(path, store.files().prefix(bytes, entry.file.size));
      break;
    }
    case Adoption::list_as_received:
      update.entries[path] = with_version(store, entry, found, update.version.sequence);
      break;
    case Adoption::list_unconfirmed:
      update.entries[path] = with_version(store, entry, found, FileVersion::kUnconfirmed);
      // An earlier start may have saved an equal entry, which the update would then leave without content.
      if (update.entries[path] == entry) store.manifest().set_content(path, found.content);
      break;
    case Adoption::list_as_lacking:
      mark_as_lacking(entry);
      update.entries[path] = entry;
      break;
    case Adoption::unlist:
      update.entries[path] = {};
      break;
    case Adoption::record_later:
      break;
  }
}

}  // namespace

bool is_local(const Store& store, const std::string& path) {
  const LocalPatterns& local = store.options().local;
  if (!local.matches(path) || store.manifest().find(path).type != EntryType::absent ||
      has_database(store, path))
    return false;
  const std::string base = side_file_base(path);
  if (base.empty()) return true;
  // Capture has to see the journal of a new database, even if a pattern such as *-journal matches it.
  return local.matches(base) ? !has_database(store, base) : !may_have_side_files(store, base);
}

bool changes_locality_below(const Store& store, const std::string& from, const std::string& to) {
  CHECK(!from.empty() && !to.empty());
  const LocalPatterns& local = store.options().local;
  const bool is_matched = local.matches(from);
  if (is_matched && local.matches(to)) return false;
  const auto depth = std::min(std::ranges::count(from, '/'), std::ranges::count(to, '/'));
  const auto reaches_below = [depth](const std::string& pattern) {
    return std::count(pattern.begin() + 1, pattern.end(), '/') > depth;
  };
  if (is_matched == local.matches(to) && std::ranges::none_of(local.patterns, reaches_below)) return false;
  const auto entries = store.fs().list(store.backing_path(from));
  return entries.has_error() || std::ranges::any_of(*entries, [&](const DirEntry& entry) {
           const std::string name = "/" + entry.name;
           return local.matches(from + name) != local.matches(to + name) ||
                  (entry.is_directory && changes_locality_below(store, from + name, to + name));
         });
}

bool can_move_whole(const Store& store, const DirectoryMove& move) {
  const auto is_affected = [&move](const std::string& path) {
    return is_at_or_below(path, move.from) || is_at_or_below(path, move.to);
  };
  // A deleted database counts too, because a replica logs the deletion before it removes the files.
  for (const auto& database : store.list())
    if (is_affected(database->name())) return false;
  for (const auto& [name, error] : store.damaged())
    if (is_affected(name)) return false;
  for (const auto& [path, problem] : store.files().problems())
    if (is_affected(path)) return false;
  const std::size_t growth = move.to.size() - std::min(move.to.size(), move.from.size());
  std::size_t bytes = store.manifest().size_bytes();
  const bool is_refused =
      store.manifest().any_below(move.from, [&](const std::string& path, const ManifestEntry& entry) {
        bytes += growth;
        return entry.type == EntryType::database || path.size() + growth > kMaxManifestPath ||
               bytes > kMaxManifestBytes / 2;
      });
  return !is_refused && !changes_locality_below(store, move.from, move.to);
}

bool is_ordinary_name(const Store& store, const std::string& path) {
  if (is_local(store, path)) return false;
  const std::string base = side_file_base(path);
  if (base.empty()) return true;
  if (has_database(store, base)) return false;
  if (is_known_file(store, path)) return true;
  // Without a logged database, it can only belong to a first transaction or to a database that has gone.
  const auto head = read_head(store, path);
  if (head && !may_be_side_file(path, head->bytes)) return true;
  return !may_have_side_files(store, base) &&
         !(head && (store.find(base) != nullptr || has_fence_mark(store, path)));
}

bool is_ordinary_file(const Store& store, const std::string& path) {
  return find_replication(store, path) == ReplicatedBy::bytes;
}

bool is_database_file(const Store& store, const std::string& path) {
  return find_replication(store, path) == ReplicatedBy::pages;
}

bool fits_in_pages(const Store& store, const std::string& path,
                   FunctionRef<std::uint32_t(ByteView)> cipher_page_size) {
  const auto head = read_head(store, path);
  if (!head || head->file_size == 0 || head->has_hard_links) return false;
  const auto format = sqlite::describe_database(head->bytes, head->file_size, cipher_page_size(head->bytes));
  if (format.has_value() && format->journaling != sqlite::Journaling::foreign &&
      head->file_size % format->page_size == 0 &&
      (format->claimed_pages == 0 || format->claimed_pages == format->file_pages))
    return has_empty_lock_page(store, path, *format) && !is_refused_as_sparse(store, path, *format);
  // A first transaction can write other pages before page 1.
  const bool may_be_sqlite = format.has_value() || all_zero(head->bytes) ||
                             sqlite::may_be_encrypted_database(head->bytes, head->file_size);
  return may_be_sqlite && !side_file_with_pages(store, path).empty();
}

bool is_complete_copy(const Store& store, const std::string& path) {
  const auto head = read_head(store, path);
  return head && sqlite::looks_like_database(head->bytes) && side_file_with_pages(store, path).empty() &&
         fits_in_pages(store, path) && check_new_database(store, path).has_value();
}

Result<void> check_name_is_free(const Store& store, const std::string& name) {
  if (store.options().local.matches(name))
    return make_error(Errc::invalid_argument, "'" + name + "' matches --local; choose another name");
  struct stat st{};
  const std::string directory = manifest_parent(name);
  if (!directory.empty() && store.manifest().find(directory).type != EntryType::directory)
    return make_error(Errc::not_found,
                      "there is no directory '" + directory + "' in the mount; create it first");
  for (const std::string& path : {name, name + "-wal", name + "-shm", name + "-journal"})
    if (confined::stat(store.locate(path), st) != ENOENT)
      return make_error(Errc::exists, "'" + path + "' exists; remove it, or choose another name");
  return {};
}

Result<void> check_side_name(const Store& store, const std::string& path, std::optional<ByteView> head) {
  const std::string base = side_file_base(path);
  if (base.empty() || !has_database(store, base) || (head && may_be_side_file(path, *head))) return {};
  return make_error(
      Errc::exists,
      fmt::format("{}: SQLite needs this name for the database {}; choose another one", path, base));
}

Result<void> check_side_files(const Store& store, const std::string& name, const std::string& from) {
  std::vector<std::string> paths = store.manifest().paths_with_prefix(name + "-mj");
  for (const char* suffix : {"-journal", "-wal", "-shm"}) paths.push_back(name + suffix);
  for (const std::string& path : paths) {
    const bool is_replicated =
        is_known_file(store, path) || store.manifest().find(path).type != EntryType::absent;
    if (!is_replicated || path == from || side_file_base(path) != name || !store.stat(path)) continue;
    if (const std::optional<Head> head = read_head(store, path);
        !head || !may_be_side_file(path, head->bytes))
      return make_error(
          Errc::exists,
          fmt::format("{}: SQLite would take {} for its own file; rename that first", name, path));
  }
  return {};
}

Result<void> check_side_name(const Store& store, const std::string& path, const std::string& from) {
  // A database that takes this name is no longer beside it.
  if (const std::string base = side_file_base(path); base.empty() || base == from) return {};
  const std::optional<Head> head = read_head(store, from);
  return check_side_name(store, path, head ? std::optional(ByteView(head->bytes)) : std::nullopt);
}

// The event "start" of docs/internals/files.md.
Result<std::vector<std::string>> adopt_files(Store& store, bool is_hot_restart) {
  Manifest& manifest = store.manifest();

  // 1. Complete an interrupted overwrite, and then find out what the disk has.
  TRY(store.files().recover());
  TRY_ASSIGN(Survey survey, survey_files(store, is_hot_restart));
  if (!is_hot_restart) restore_extended_attributes(store);
  sort_unlisted_files(store, survey);

  // 2. Decide each name's entry.
  FormerRole role = store.last_role() == Role::primary ? FormerRole::primary : FormerRole::replica;
  if (is_hot_restart && store.last_role() == Role::replica) role = FormerRole::resumed_replica;
  ManifestUpdate update{manifest.version()};
  std::vector<std::string> undecided;
  bool may_lack_directories = false;
  for (const std::vector<std::string>* paths : {&survey.listed, &survey.added}) {
    for (const std::string& path : *paths) {
      const OnDisk on_disk = find_on_disk(store, survey, path);
      const Adoption adoption = decide_adoption(on_disk, role);
      adopt_name(store, survey, path, adoption, update);
      if (adoption == Adoption::ask_clients) undecided.push_back(path);
      if (on_disk == OnDisk::damaged) store.files().report(path, {kDamaged});
      if (on_disk == OnDisk::lost) store.files().report(path, {kLost});
      may_lack_directories |= on_disk == OnDisk::lost || on_disk == OnDisk::unreadable;
    }
  }

  // 3. Change the manifest, but not its version: a start is no change that other nodes could lack.
  if (MutexLock lock(manifest.tree_mutex()); !update.entries.empty()) manifest.apply(update);
  CHECK(manifest.version() == update.version);
  if (!survey.damaged.empty()) TRY(store.manifest_file().sync());  // the next start cannot detect the damage
  if (may_lack_directories) ManifestApplier({store, nullptr}).restore();
  for (const std::string& path : survey.waiting)
    if (is_unlisted(manifest, path)) undecided.push_back(path);
  return undecided;
}

void note_files_stopped(Store& store) {
  if (store.files().changed_files().empty() && store.files().sync().has_value())
    ignore_error(store.fs().open(store.data_dir() + kFilesStoppedFile, {.write = true, .create = true}),
                 "the next start is only more careful");
}

std::optional<timespec> time_of_clean_stop(Store& store) {
  struct stat st{};
  if (confined::stat(store.fs().locate(store.data_dir() + kFilesStoppedFile), st) != 0) return std::nullopt;
  return st.st_mtim;
}

void add_unused_files_to_manifest(Store& store, const MountAccess& access,
                                  const std::vector<std::string>& paths) {
  Manifest& manifest = store.manifest();
  MutexLock lock(manifest.tree_mutex());
  ManifestUpdate update{manifest.version()};
  for (const std::string& path : paths) {
    const FileTable::View found = store.files().find(path);
    if (ManifestEntry listed = manifest.find(path); listed.is_file()) {
      if (found.state == TrackedFile::State::found)
        update.entries[path] = with_version(store, listed, found, FileVersion::kUnconfirmed);
      continue;
    }
    struct stat st{};
    if (found.content == nullptr || !is_unlisted(manifest, path) || has_database(store, path) ||
        confined::stat_regular(store.locate(path), st) != 0 || (st.st_nlink == 1 && access.has_clients(path)))
      continue;
    update.entries[path] = with_version(store, {}, found, found.version.sequence);
  }
  if (!update.entries.empty()) manifest.apply(update);
}

Result<void> check_has_files(const Store& store) {
  for (const auto& [path, problem] : store.files().problems())
    if (problem.is_lacking)
      return make_error(Errc::unavailable,
                        fmt::format("this node cannot lead, because it lacks the file {} ({}); let it fetch "
                                    "the file, or restart it to lead without",
                                    path, problem.message));
  return {};
}

Result<void> follow_lineage(Store& store, Lineage next, EpochStore::Follower follower) {
  Manifest& manifest = store.manifest();
  const auto own = store.epochs().lineage();
  const bool changes_epoch = manifest.file_count() != 0 && next.current() != nullptr &&
                             (own->current() == nullptr || !own->current()->is_same(*next.current()));
  if (changes_epoch) {
    MutexLock lock(manifest.tree_mutex());
    ManifestUpdate update{manifest.version()};
    const Txid shared =
        last_shared_txid(kManifestKey, {*own, update.version.epoch, Txid(update.version.sequence)},
                         {next, next.number(), Txid(UINT64_MAX)});
    manifest.for_each([&](const std::string& path, const ManifestEntry& entry) {
      if (!entry.is_file() || entry.file.sequence <= shared.value()) return;
      update.entries.emplace(path, entry).first->second.file.sequence = FileVersion::kUnconfirmed;
    });
    manifest.apply(update);
  }
  if (changes_epoch) TRY(store.manifest_file().sync());  // I8: the marks are on disk before the lineage
  return store.epochs().follow(std::move(next), follower);
}

}  // namespace sluice::storage
