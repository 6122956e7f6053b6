#include "backup/restore/tree_download.h"

#include <atomic>

#include "base/parallel.h"
#include "storage/tree/content/staged_file.h"

namespace sluice::backup {

Result<std::vector<Error>> download_files(ObjectStore& remote, const Tree& tree, storage::Store& local,
                                          storage::ManifestEntries& entries,
                                          FunctionRef<void(std::size_t)> progress) {
  struct FileDownload {
    storage::FileVersion version;
    storage::StagedFile staged;
    std::vector<std::string> paths{};
    std::optional<Error> damage{};
  };
  std::vector<FileDownload> downloads;
  std::map<std::uint64_t, std::size_t> by_id;
  const std::string prefix =
      fmt::format("{}/backup-{}-", local.incoming_dir(), to_hex(std::hash<std::string>()(remote.url())));
  for (auto& [path, entry] : entries) {
    entry.file.sequence = 0;
    entry.file.is_open = false;
    for (const auto& own : {local.files().find(entry.file.id), local.files().find(path)})
      if (own.content != nullptr && own.version.has_same_content(entry.file)) entry.content = own.content;
    if (entry.file.size == 0 || entry.content != nullptr) continue;
    const auto [it, is_new] =
        by_id.try_emplace(entry.file.id ^ load_be<std::uint64_t>(entry.file.digest.data()), downloads.size());
    if (is_new) downloads.push_back({entry.file, {local.files(), local.fs(), prefix + to_hex(it->first)}});
    downloads[it->second].paths.push_back(path);
  }
  std::atomic<std::size_t> finished{0};
  TRY(for_each_in_parallel(downloads.size(), [&](std::size_t i) -> Result<void> {
    FileDownload& download = downloads[i];
    TRY(download.staged.open(download.version.size));
    Result<void> read =
        read_content(remote, tree, download.version, download.staged.size(), download.version.size,
                     [&](ByteView piece) { return download.staged.append(piece); });
    if (read.has_value()) read = download.staged.check(download.version);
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
  for (const FileDownload& download : downloads) {
    const storage::ContentPtr content = download.damage ? nullptr : download.staged.finish();
    for (const std::string& path : download.paths)
      content != nullptr ? void(entries[path].content = content) : void(entries.erase(path));
    if (download.damage) damage.push_back(*download.damage);
  }
  return damage;
}

void add_databases(storage::ManifestEntries& entries,
                   const std::map<std::string, std::optional<Attributes>>& databases,
                   const storage::Store& local) {
  using storage::EntryType;
  struct stat root{};
  (void)confined::stat(local.fs().locate(local.fs_dir()), root);
  for (const auto& [name, recorded] : databases) {
    const Attributes attributes = recorded.value_or(Attributes{root.st_uid, root.st_gid, 0644});
    entries.erase(entries.lower_bound(name + "/"), entries.lower_bound(name + "0"));  // '0' follows '/'
    entries[name] = {EntryType::database, attributes.uid, attributes.gid, attributes.mode};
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
