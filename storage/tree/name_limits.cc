#include "storage/tree/name_limits.h"

#include "storage/sqlite/database_header.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest.h"
#include "storage/tree/ordinary_files.h"
#include "storage/walk_tree.h"

namespace sluice::storage {
namespace {

/// Keeps a message readable, and both ends of the path in it.
std::string abbreviated(std::string_view path) {
  constexpr std::size_t kEnd = 60;
  return path.size() <= 3 * kEnd
             ? std::string(path)
             : fmt::format("{}...{}", path.substr(0, kEnd), path.substr(path.size() - kEnd));
}

std::size_t entry_bytes(const std::string& path, EntryType type) {
  return encoded_entry_bytes(path, {.type = type});
}

bool begins_like_database(FileSystem& fs, const std::string& path) {
  std::array<std::byte, sqlite::kDatabaseHeaderSize> header{};
  const auto file = fs.open(path, {});
  return file.has_value() && (*file)->read_at(0, header).has_value() && sqlite::looks_like_database(header);
}

}  // namespace

Result<void> check_carried(const CarriedName& name, const StoreOptions& options) {
  const auto check = [&]() -> Result<void> {
    if (name.path.size() > kMaxManifestPath)
      return make_error(Errc::too_large,
                        fmt::format("a path may have {} bytes; choose a shorter one", kMaxManifestPath));
    // The other half is room for versions that grow, and for the entries of former databases.
    if (name.manifest_bytes > kMaxManifestBytes / 2)
      return make_error(Errc::no_space,
                        "the list of files is full, at about 900,000 names; remove some, or keep them local");
    if (!name.is_database) return {};
    TRY(check_name_length(name.path));
    return options.check_stored_name ? options.check_stored_name(name.path) : Result<void>();
  };
  const Result<void> checked = check();
  return checked.has_value() ? checked : with_context(abbreviated(name.path), checked.error());
}

Result<void> check_new_entry(const Store& store, const std::string& path, std::size_t more_bytes) {
  if (store.options().local.matches(path)) return {};
  const std::size_t bytes = store.manifest().size_bytes() + entry_bytes(path, EntryType::file) + more_bytes;
  return check_carried({.path = path, .manifest_bytes = bytes}, store.options());
}

Result<void> check_new_database(const Store& store, std::string_view name) {
  TRY(check_carried({.path = name, .is_database = true}, store.options()));
  return check_side_files(store, std::string(name));
}

Result<void> check_rename(const Store& store, const std::string& from, const std::string& to,
                          bool is_database) {
  if (store.options().local.matches(to)) return {};
  if (is_database) TRY(check_side_files(store, to, from));
  const std::size_t growth = to.size() - std::min(to.size(), from.size());
  std::size_t bytes = store.manifest().size_bytes();
  Result<void> outcome;
  const auto is_refused = [&](const std::string& path, bool moves_database) {
    if (growth == 0 && !moves_database) return false;
    bytes += growth;
    const std::string moved = to + path.substr(from.size());
    outcome = check_carried({moved, moves_database, growth != 0 ? bytes : 0}, store.options());
    return outcome.has_error();
  };
  const auto is_entry_refused = [&](const std::string& path, const ManifestEntry& entry) {
    return is_refused(path, entry.type == EntryType::database);
  };
  if (is_refused(from, is_database) || store.manifest().any_below(from, is_entry_refused)) return outcome;
  if (const auto st = store.stat(from); !st || !S_ISDIR(st->st_mode)) return {};
  // The manifest lacks the files that are still being written.
  for (const FilePtr& file : store.files().unpublished_files())
    for (const std::string& path : store.files().view(file).names)
      if (is_at_or_below(path, from) && is_refused(path, false)) return outcome;
  return {};
}

Result<void> check_adopted_tree(const std::string& top, const StoreOptions& options) {
  TRY_ASSIGN(const auto fs, file_system_beneath(top));
  std::size_t bytes = 0;
  for (std::vector<std::string> prefixes(1); !prefixes.empty();) {
    const std::string prefix = std::move(prefixes.back());
    prefixes.pop_back();
    const auto entries = fs->list(top + "/" + prefix);
    if (entries.has_error() && is_out_of_reach(entries.error())) continue;
    TRY(entries);
    for (const DirEntry& entry : *entries) {
      const std::string path = prefix + entry.name;
      if (options.local.matches(path)) continue;
      bytes += entry_bytes(path, entry.is_directory ? EntryType::directory : EntryType::file);
      TRY(check_carried({.path = path, .manifest_bytes = bytes}, options));
      if (entry.is_directory) {
        prefixes.push_back(path + "/");
      } else if (Result<void> carried = check_carried({.path = path, .is_database = true}, options);
                 carried.has_error() && begins_like_database(*fs, top + "/" + path)) {
        return carried;
      }
    }
  }
  return {};
}

}  // namespace sluice::storage
