#include "host/restore/restored_tree.h"

#include <unistd.h>

#include "api/in_place/file_changes.h"
#include "backup/archive/archive.h"
#include "backup/archive/pack_reader.h"
#include "base/mutex.h"
#include "process/exit_code.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/extended_attributes.h"

namespace sluice::host {
namespace {

using storage::EntryType;
using storage::ManifestEntry;

class TreeRestore {
 public:
  TreeRestore(backup::ObjectStore& store, const backup::Tree& tree, FileSystem& fs, std::string root,
              IfPresent if_present)
      : packs_(store, tree), tree_(tree), fs_(fs), root_(std::move(root)), if_present_(if_present) {}

  Result<FailedPaths> run() {
    std::vector<const storage::ManifestEntries::value_type*> files;
    std::vector<std::pair<std::string, std::string>> hard_links;
    std::map<std::uint64_t, std::string> first_names;
    for (const auto& listed : tree_.entries) {
      const auto& [path, entry] = listed;
      if (entry.type == EntryType::directory && !path.empty()) TRY(note(path, make_directory(path)));
      if (entry.type == EntryType::symlink) TRY(note(path, put(path, entry, "")));
      if (!entry.is_file()) continue;
      const auto [first, is_new] = first_names.try_emplace(entry.file.id, path);
      const bool is_link = !is_new && tree_.entries.at(first->second).file.has_same_content(entry.file);
      if (is_link) hard_links.emplace_back(path, first->second);
      if (!is_link) files.push_back(&listed);
    }
    std::vector<storage::FileVersion> versions;
    for (const auto* file : files) versions.push_back(file->second.file);
    TRY(packs_.for_each(versions, [&](std::size_t i) {
      return note(files[i]->first, put(files[i]->first, files[i]->second, ""));
    }));
    for (const auto& [path, first] : hard_links) TRY(note(path, put(path, tree_.entries.at(path), first)));
    // Last, because a directory's mode may forbid writing to it.
    for (auto it = tree_.entries.rbegin(); it != tree_.entries.rend(); ++it)
      if (it->second.type == EntryType::directory && !it->first.empty() && is_directory(it->first))
        set_attributes(it->first, at(it->first), it->second);
    TRY(fs_.sync_everything(root_));
    const MutexLock lock(mutex_);
    return failed_;
  }

 private:
  confined::Path at(const std::string& path) const { return fs_.locate(root_ + "/" + path); }

  Result<void> note(const std::string& path, const Result<void>& outcome) {
    if (outcome.has_value() || backup::is_outage(outcome.error())) return outcome;
    report(path, " was not restored: ", outcome.error());
    return {};
  }

  void report(const std::string& path, const char* verdict, const Error& error) const {
    print_error(path + verdict + error.message);
    const MutexLock lock(mutex_);
    failed_.emplace(path, error);
  }

  void set_attributes(const std::string& path, const confined::Path& file, const ManifestEntry& entry) const {
    const Result<void> set = restore_attributes(file, entry);
    if (set.has_error()) report(path, ": ", set.error());
  }

  Result<void> make_directory(const std::string& path) const {
    const int err = confined::make_directory(at(path), 0700);
    return err == 0 || is_directory(path) ? Result<void>() : errno_error("create the directory", err);
  }

  bool is_directory(const std::string& path) const {
    struct stat st{};
    return confined::stat(at(path), st) == 0 && S_ISDIR(st.st_mode);
  }

  bool is_restored(const std::string& path, const ManifestEntry& entry) const {
    if (std::string target; !entry.is_file())
      return confined::read_symlink(at(path), target) == 0 && target == entry.target;
    UniqueFd file;
    if (confined::open_regular(at(path), O_RDONLY, 0, file) != 0 ||
        value_or(file_size(file.get(), path), 0, "the digest decides") != entry.file.size)
      return false;
    storage::Hasher hasher;
    const Result<void> read =
        storage::read_file_data(file.get(), {0, entry.file.size}, [&](std::uint64_t offset, ByteView piece) {
          hasher.update(offset, piece);
          return Result<void>();
        });
    return read.has_value() && hasher.finish(entry.file.size) == entry.file.digest;
  }

  Result<void> download(const confined::Path& hidden, const ManifestEntry& entry) const {
    UniqueFd file;
    if (const int err = confined::open_regular(hidden, O_WRONLY | O_CREAT | O_EXCL, 0600, file))
      return errno_error("create it", err);
    if (::ftruncate(file.get(), static_cast<off_t>(entry.file.size)) != 0)
      return errno_error("extend it", errno);
    return packs_.read_verified(entry.file, [&](std::uint64_t offset, ByteView piece) {
      return write_full(file.get(), offset, piece, "it");
    });
  }

  // A file gets its name only once it is verified. `first_name` is that of a hard link to it, or empty.
  Result<void> put(const std::string& path, const ManifestEntry& entry, const std::string& first_name) const {
    if (struct stat st{}; confined::stat(at(path), st) == 0) {
      if (if_present_ == IfPresent::keep) return {};
      if (is_restored(path, entry)) {
        if (if_present_ == IfPresent::replace) set_attributes(path, at(path), entry);
        return {};
      }
      if (if_present_ == IfPresent::fail)
        return make_error(Errc::exists, "it exists; overwrite it with --force");
    }
    const confined::Path hidden =
        at(path.substr(0, path.rfind('/') + 1) + ".restoring-" + to_hex(random_u64()));
    Result<void> made;
    if (!entry.is_file()) {
      if (const int err = confined::make_symlink(entry.target, hidden)) made = errno_error("create it", err);
    } else if (first_name.empty() || !is_restored(first_name, entry) ||
               confined::link(at(first_name), hidden) != 0) {
      made = download(hidden, entry);
    }
    if (made.has_value()) set_attributes(path, hidden, entry);
    if (const int err = made.has_value() ? confined::rename(hidden, at(path)) : 0)
      made = errno_error("create it", err);
    if (made.has_error()) (void)confined::unlink(hidden);
    return made;
  }

  mutable backup::PackReader packs_;
  const backup::Tree& tree_;
  FileSystem& fs_;
  const std::string root_;
  const IfPresent if_present_;
  mutable Mutex mutex_{"TreeRestore"};
  mutable FailedPaths failed_ GUARDED_BY(mutex_);
};

}  // namespace

// The owner comes before the mode, so that a file with the wrong owner stays private.
Result<FailedPaths> restore_tree(backup::ObjectStore& store, const backup::Tree& tree,
                                 const std::string& directory, IfPresent if_present) {
  TRY_ASSIGN(const std::string root, canonical_path(directory));
  TRY_ASSIGN(const auto fs, file_system_beneath(root));
  return TreeRestore(store, tree, *fs, root, if_present).run();
}

}  // namespace sluice::host
