#include "backup/restore/tree_download.h"

#include <atomic>

#include "backup/archive/pack_reader.h"
#include "storage/tree/content/staged_file.h"

namespace sluice::backup {
namespace {

/// The parts of `group` in which the staged file probably differs from its base. A larger file has probably
/// only grown. In any other, the unchanged blocks are probably still in the group's oldest pack.
std::vector<storage::ByteRange> guess_changes(const Tree& tree, const storage::StagedFile& staged,
                                              storage::ByteRange group) {
  const auto content = tree.contents.find(staged.version().digest);
  if (content == tree.contents.end() || staged.version().size > staged.base().size)
    return {{std::clamp(staged.base().size, group.begin, group.end), group.end}};
  const Extents extents = slice(content->second, group);
  const auto oldest = std::ranges::min_element(extents, {}, &Extent::pack);
  std::vector<storage::ByteRange> ranges;
  for (const Extent& extent : extents)
    if (extent.pack != oldest->pack) ranges.push_back(extent.range());
  return ranges;
}

Result<void> download_groups(const Tree& tree, PackReader& packs, storage::StagedFile& staged) {
  const auto fetch = [&](std::uint64_t index, const std::vector<storage::ByteRange>& ranges) -> Result<void> {
    for (const storage::ByteRange range : ranges) {
      TRY(staged.clear(range));
      TRY(packs.read(staged.version(), range,
                     [&](std::uint64_t offset, ByteView piece) { return staged.write(offset, piece); }));
    }
    return staged.check_group(index);
  };
  TRY(staged.open());
  for (const std::uint64_t index : storage::differing_groups(staged.version(), staged.base())) {
    if (staged.reuse_group(index)) continue;
    const storage::ByteRange group = storage::group_range(index, staged.version().size);
    const bool has_base = group.begin < staged.base().size;
    const Result<void> guessed =
        fetch(index, has_base ? guess_changes(tree, staged, group) : std::vector{group});
    TRY(has_base && guessed.has_error() && guessed.error().code == Errc::corrupt ? fetch(index, {group})
                                                                                 : guessed);
  }
  return staged.check();
}

}  // namespace

Result<std::vector<Error>> download_files(ObjectStore& remote, const Tree& tree, storage::Store& local,
                                          storage::ManifestEntries& entries,
                                          FunctionRef<void(std::size_t)> progress) {
  struct FileDownload {
    storage::StagedFile staged;
    std::vector<std::string> paths{};
    std::optional<Error> damage{};
  };
  std::vector<FileDownload> downloads;
  std::vector<storage::FileVersion> versions;
  std::map<std::uint64_t, std::size_t> by_id;
  const std::string prefix =
      fmt::format("{}/backup-{}-", local.incoming_dir(), to_hex(std::hash<std::string>()(remote.url())));
  for (auto& [path, entry] : entries) {
    entry.file.sequence = 0;
    entry.file.is_open = false;
    for (const auto& own : {local.files().find(entry.file.id), local.files().find(path)})
      if (own.content != nullptr && own.version.has_same_content(entry.file)) entry.content = own.content;
    if (entry.file.size == 0 || entry.content != nullptr) continue;
    const auto [it, is_new] = by_id.try_emplace(entry.file.id ^ entry.file.tag(), downloads.size());
    if (is_new) {
      downloads.push_back({{local.files(), local.fs(), prefix + to_hex(it->first), entry.file,
                            local.files().find(entry.file.id).revision()}});
      versions.push_back(entry.file);
    }
    downloads[it->second].paths.push_back(path);
  }
  std::atomic<std::size_t> finished{0};
  PackReader packs(remote, tree);
  TRY(packs.for_each(versions, [&](std::size_t i) -> Result<void> {
    FileDownload& download = downloads[i];
    const Result<void> read = download_groups(tree, packs, download.staged);
    progress(++finished);
    if (read.has_value() || read.error().code != Errc::corrupt) return read;
    download.damage = with_context(download.paths.front(), read.error());
    download.staged.discard();
    return {};
  }));
  std::vector<std::string> staged;
  for (const FileDownload& download : downloads) staged.push_back(download.staged.path());
  TRY(storage::sync_paths(local.fs(), staged, local.data_dir()));
  std::vector<Error> damage;
  for (FileDownload& download : downloads) {
    const storage::ContentPtr content = download.damage ? nullptr : download.staged.finish();
    for (const std::string& path : download.paths)
      content != nullptr ? void(entries[path].content = content) : void(entries.erase(path));
    if (download.damage) damage.push_back(*download.damage);
  }
  return damage;
}

Attributes default_attributes(const storage::Store& local) {
  struct stat root{};
  (void)confined::stat(local.fs().locate(local.fs_dir()), root);
  return {root.st_uid, root.st_gid, 0644};
}

void add_databases(storage::ManifestEntries& entries,
                   const std::map<std::string, std::optional<Attributes>>& databases,
                   const storage::Store& local) {
  using storage::EntryType;
  for (const auto& [name, recorded] : databases) {
    const Attributes attributes = recorded ? *recorded : default_attributes(local);
    entries.erase(entries.lower_bound(name + "/"), entries.lower_bound(name + "0"));  // '0' follows '/'
    entries[name] = database_entry(attributes);
  }
  for (const auto& [name, recorded] : databases) {
    const storage::ManifestEntry database = entries[name];
    for (std::string path = storage::manifest_parent(name); !path.empty();
         path = storage::manifest_parent(path))
      if (entries[path].type != EntryType::directory)
        entries[path] = {EntryType::directory, database.uid, database.gid, 0700};
  }
}

}  // namespace sluice::backup
