#include "backup/archive/unknown_objects.h"

#include <set>

#include "backup/archive/archive.h"
#include "backup/archive/tree.h"
#include "backup/store/location.h"
#include "base/utf8.h"

namespace sluice::backup {
namespace {

/// Adds the objects in those subdirectories of `directory` that lead to no archive. `known` has the
/// directories of the archives.
Result<void> list_outside(ObjectStore& store, const std::string& directory,
                          const std::set<std::string>& known, std::vector<ObjectInfo>& found) {
  TRY_ASSIGN(const auto children, store.list_directories(directory));
  for (const std::string& child : children) {
    const std::string path = directory + child + "/";
    if (known.contains(path) || (directory.empty() && is_reserved_directory(child))) continue;
    if (const auto below = known.lower_bound(path); below != known.end() && below->starts_with(path)) {
      TRY(list_outside(store, path, known, found));
      continue;
    }
    TRY_ASSIGN(const auto objects, store.list(path, ""));
    found.insert(found.end(), objects.begin(), objects.end());
  }
  return {};
}

/// The directory of the database, if `key` is DIRECTORYgenerations/ID/... as Litestream 0.3 writes it.
std::optional<std::string> litestream_directory(const std::string& key) {
  constexpr std::string_view kPart = "/generations/";
  const std::string path = "/" + key;
  const std::size_t at = path.rfind(kPart);
  if (at == std::string::npos || !parse_hex(path.substr(at + kPart.size(), 16))) return std::nullopt;
  return key.substr(0, at);
}

}  // namespace

Result<void> refuse_unknown_objects(ObjectStore& store, const std::vector<std::string>& archives,
                                    const std::function<bool(const std::string&)>& is_present) {
  std::vector<ObjectInfo> objects;
  if (archives.empty()) {
    TRY_ASSIGN(objects, store.list("", ""));
  } else {
    std::set<std::string> known;
    for (const std::string& name : archives) known.insert(key_of_name(name) + "/");
    TRY(list_outside(store, "", known, objects));
  }
  std::erase_if(objects, [](const ObjectInfo& object) {
    const bool marks_directory = object.key.empty() || object.key.ends_with('/');
    return marks_directory || is_reserved_directory(object.key.substr(0, object.key.find('/')));
  });
  const auto refusal = [](const std::string& message) {
    return make_error(Errc::unsupported, clean_utf8(message));
  };
  TRY_ASSIGN(const auto generations,
             objects.empty() ? std::vector<std::uint64_t>() : list_generations(store));
  const bool is_cluster = !generations.empty();
  for (const ObjectInfo& object : objects) {
    if (const auto directory = litestream_directory(object.key)) {
      if (!directory->empty() && is_present(directory->substr(0, directory->size() - 1))) continue;
      return refusal(
          fmt::format("{}/{}generations is a backup of Litestream 0.3, which Sluice cannot read; restore it "
                      "with Litestream "
                      "0.3 into DATA/fs, or use another URL",
                      store.url(), *directory));
    }
    if (const std::size_t at = object.key.find("/" + kTreeDirectory + "points/");
        at != std::string::npos && !is_cluster)
      return refusal(
          fmt::format("{0}/{1} is the backup of a cluster; use that URL, or one beside it, instead of {0}",
                      store.url(), object.key.substr(0, at)));
  }
  if (objects.empty()) return {};
  TRY_ASSIGN(const bool is_one_database, is_archive(store, ""));
  if (is_one_database)
    return refusal(store.url() + " is the backup of one database; remove the database's name from the URL");
  if (is_cluster || !archives.empty() || is_present("")) return {};
  return refusal(
      fmt::format("{} has no backup that Sluice can read, but {} other object(s), such as {}; correct the "
                  "URL, or append a "
                  "new name to it for a new backup",
                  store.url(), objects.size(), objects.front().key));
}

}  // namespace sluice::backup
