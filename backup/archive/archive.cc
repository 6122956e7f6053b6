#include "backup/archive/archive.h"

#include <algorithm>
#include <set>

#include "backup/store/location.h"
#include "base/parallel.h"
#include "net/url/url.h"
#include "storage/types/database_name.h"

namespace sluice::backup {
namespace {

/// Parses "MIN-MAX.ltx".
std::optional<Object> parse_object_name(std::string_view name) {
  if (name.size() != ltx::file_name(Txid(), Txid()).size()) return std::nullopt;
  Object object;
  object.min = Txid(parse_hex(name.substr(0, 16)).value_or(0));
  object.max = Txid(parse_hex(name.substr(17, 16)).value_or(0));
  const bool valid =
      object.min != Txid(0) && object.min <= object.max && name == ltx::file_name(object.min, object.max);
  return valid ? std::optional(object) : std::nullopt;
}

/// See Object::uses_other_layout.
std::string level_directory(const ObjectStore& store, int level, bool uses_other_layout) {
  const std::string own = store.level_directory(level);
  return !uses_other_layout        ? own
         : own.starts_with("ltx/") ? fmt::format("{:04x}/", level)
                                   : fmt::format("ltx/{}/", level);
}

/// True if `name` begins the directory of a level.
bool is_level_directory(const std::string& name) {
  return name == "ltx" || (name.size() == 4 && name.starts_with("000") && name[3] >= '0' && name[3] <= '9');
}

std::string directory_of(const std::string& name) {
  return name.empty() ? "" : key_of_name(name) + "/";
}

/// A directory in the store, and the path in the mount that it stands for. It need not be directory_of() that
/// path, because a name that is not UTF-8 changes the keys of its parents too.
struct Place {
  std::string name;
  std::string directory;
};

/// The subdirectories of `directory` that have some of `objects`, except for the objects of its own database.
std::vector<std::string> other_subdirectories(const std::string& directory,
                                              const std::vector<ObjectInfo>& objects) {
  std::set<std::string> found;
  for (const ObjectInfo& object : objects) {
    const std::string below = object.key.substr(directory.size());
    const std::string child = below.substr(0, below.find('/'));
    // A user's directory can also be called 0001 or ltx. Its objects are deeper.
    const std::string rest = below.substr(child.size());
    const bool is_own = is_level_directory(child) &&
                        (std::ranges::count(rest, '/') == 1 || (child == "ltx" && rest.rfind('/') == 2));
    if (child != below && !is_own) found.insert(child);
  }
  return {found.begin(), found.end()};
}

/// Returns the catalog at `place`, and adds its subdirectories to `below`. With `list_all`, it saves a
/// request if that is a database, but is slow if it is a large directory.
Result<Catalog> examine(ObjectStore& store, const Place& place, bool list_all, std::vector<Place>& below) {
  const std::string& name = place.name;
  const std::string& directory = place.directory;
  std::vector<std::string> children;
  if (!list_all) {
    TRY_ASSIGN(children, store.list_directories(directory));
  }
  Catalog catalog;
  if (list_all || (!name.empty() && std::ranges::any_of(children, is_level_directory))) {
    TRY_ASSIGN(const auto objects, store.list(directory, ""));
    children = other_subdirectories(directory, objects);
    catalog = Archive(store, name).to_catalog(objects);
  }
  // Another cluster's backup inside this one has a list of files. A user's directory has only LTX objects.
  if (!name.empty() && std::ranges::any_of(children, is_reserved_directory)) {
    TRY_ASSIGN(const auto points, store.list(directory + kTreeDirectory + "points/", ""));
    if (std::ranges::any_of(points, [](const ObjectInfo& object) {
          return !object.key.ends_with(".ltx") && !object.key.ends_with('/');
        }))
      children.clear();
  }
  for (const std::string& child : children) {
    const auto decoded = net::percent_decode(child);
    if (decoded.has_error() || (name.empty() && is_reserved_directory(child))) continue;
    std::string path = name.empty() ? *decoded : name + "/" + *decoded;
    if (storage::check_database_name(path).has_value())
      below.push_back({std::move(path), directory + child + "/"});
  }
  return catalog;
}

}  // namespace

Error vanished_error(const std::string& url, std::uint64_t recorded) {
  const char* const cause =
      recorded == kNotUploaded
          ? "is missing, because its first upload has failed or was interrupted; start a "
            "node that still has the data"
          : "has lost objects that the primary had uploaded; put them back";
  return make_error(Errc::corrupt,
                    fmt::format("{} {}, or remove {}heartbeat from the backup to continue without that data",
                                url, cause, kInternalDirectory));
}

Archive::Archive(ObjectStore& store, const std::string& name, const Inventory& inventory)
    : store_(&store), directory_(directory_of(name)) {
  if (const auto recorded = inventory.find(name); recorded != inventory.end())
    recorded_head_ = Txid(recorded->second);
}

std::string Archive::url() const {
  return store_->url() + (directory_.empty() ? "" : "/" + directory_.substr(0, directory_.size() - 1));
}

std::string Archive::key(const Object& object) const {
  return directory_ + level_directory(*store_, object.level, object.uses_other_layout) +
         ltx::file_name(object.min, object.max);
}

Error Archive::blame(const Object& object, const Error& error) const {
  if (error.code == Errc::not_found) return make_error(Errc::not_found, url(object) + " is missing");
  if (error.code == Errc::corrupt) return with_context(url(object) + " is corrupt", error);
  return error.code == Errc::unsupported ? with_context(url(object), error) : error;
}

Catalog Archive::to_catalog(const std::vector<ObjectInfo>& listed) const {
  std::vector<std::string> levels;
  for (const bool uses_other_layout : {false, true})
    for (int level = 0; level <= kSnapshotLevel; ++level)
      levels.push_back(directory_ + level_directory(*store_, level, uses_other_layout));
  const std::string mark_prefix = thinning_mark_prefix();
  Catalog catalog;
  for (const ObjectInfo& info : listed) {
    if (info.key.starts_with(mark_prefix))
      if (const auto txid = parse_hex(info.key.substr(mark_prefix.size())))
        catalog.add_thinning_mark(Txid(*txid));
    const std::size_t name_at = info.key.rfind('/') + 1;
    const auto level = std::ranges::find(levels, std::string_view(info.key).substr(0, name_at));
    auto object = parse_object_name(std::string_view(info.key).substr(name_at));
    if (level == levels.end() || !object) continue;
    object->level = static_cast<int>(level - levels.begin()) % (kSnapshotLevel + 1);
    object->uses_other_layout = level - levels.begin() > kSnapshotLevel;
    object->size = info.size;
    object->stored_ms = info.stored_ms;
    if (!object->uses_other_layout) catalog.remove(*object);  // a writer uses only this key
    catalog.add(*object);
  }
  return catalog;
}

Result<Catalog> Archive::list() const {
  const auto listed = store_->list(directory_, "");
  // A store in a directory fails if that is missing, and the directory may be this database's.
  if (listed.has_error() && listed.error().code == Errc::not_found && recorded_head_) return Catalog();
  TRY(listed);
  return to_catalog(*listed);
}

Result<Catalog> Archive::list_uploads_after(Txid txid) const {
  TRY_ASSIGN(const auto listed, store_->list(directory_ + store_->level_directory(0), key({0, txid, txid})));
  return to_catalog(listed);
}

Result<DatabasePoint> Archive::read_point(const Object& object) const {
  std::byte bytes[ltx::kHeaderSize];
  const Result<void> read = store_->read(key(object), 0, bytes);
  const auto header = read.has_value() ? ltx::parse_header(bytes, ltx::Dialect::backup) : read.error();
  if (header.has_error()) return blame(object, header.error());
  return point_of(object, *header);
}

Result<DatabasePoint> Archive::point_of(const Object& object, const ltx::Header& header) const {
  if (header.min_txid != object.min || header.max_txid != object.max)
    return blame(object, make_error(Errc::corrupt, "its header has other TXIDs than its name"));
  auto point = DatabasePoint::from_header(header);
  if (point.has_error()) return blame(object, point.error());
  return point;
}

ltx::Source Archive::source(const Object& object) const {
  return [store = store_, name = key(object)](std::uint64_t offset, ByteSpan out) {
    return store->read(name, offset, out);
  };
}

Result<Object> Archive::write(int level, Txid min, const DatabasePoint& point,
                              FunctionRef<Result<void>(ltx::Encoder&)> add_pages) const {
  if (point.origin && point.origin->epoch > Origin::kHighestEpoch)
    return make_error(
        Errc::unsupported,
        fmt::format("a backup cannot record the epoch {}; start a new cluster with a new lease key",
                    point.origin->epoch));
  Object object{level, min, point.txid};
  TRY_ASSIGN(const auto writer, store_->create(key(object), point.timestamp_ms, IfExists::fail));
  writer->expect_size(point.size_bytes());
  ltx::Encoder encoder;
  TRY(encoder.begin(
      point.to_header(min), [&writer](ByteView bytes) { return writer->write(bytes); },
      ltx::Dialect::backup));
  TRY(add_pages(encoder));
  TRY(encoder.finish(Checksum{}));
  TRY(writer->finish());
  object.size = encoder.bytes_written();
  return object;
}

Result<void> Archive::remove(const std::vector<Object>& objects) const {
  std::vector<std::string> keys;
  keys.reserve(objects.size());
  for (const Object& object : objects) keys.push_back(key(object));
  return store_->remove(keys);
}

Result<void> Archive::write_thinning_mark(Txid txid, std::int64_t now_ms) const {
  return store_->put(thinning_mark_prefix() + to_hex(txid.value()), as_bytes("thinned"), now_ms,
                     IfExists::replace);
}

Result<void> Archive::remove_thinning_marks(const std::set<Txid>& marks) const {
  std::vector<std::string> keys;
  for (const Txid txid : marks) keys.push_back(thinning_mark_prefix() + to_hex(txid.value()));
  return store_->remove(keys);
}

Result<bool> is_archive(ObjectStore& store, const std::string& name) {
  TRY_ASSIGN(const auto children, store.list_directories(directory_of(name)));
  if (std::ranges::none_of(children, is_level_directory)) return false;
  TRY_ASSIGN(const Catalog catalog, Archive(store, name).list());
  return !catalog.empty();
}

Result<std::vector<std::string>> find_archives(
    ObjectStore& store, const std::function<bool(const std::string&)>& is_known,
    const std::function<Result<void>(const std::string&, const Catalog&)>& visit) {
  std::vector<std::string> names;
  for (std::vector<Place> depth(1); !depth.empty();) {
    std::vector<std::vector<std::string>> found(depth.size());
    std::vector<std::vector<Place>> below(depth.size());
    TRY(for_each_request(depth.size(), [&](std::size_t i) -> Result<void> {
      const std::string& name = depth[i].name;
      const bool is_likely_database =
          name.ends_with(".db") || name.ends_with(".sqlite") || name.ends_with(".sqlite3");
      TRY_ASSIGN(const Catalog catalog, examine(store, depth[i], is_likely_database && !is_known, below[i]));
      if (catalog.empty()) return {};
      found[i].push_back(name);
      return visit ? visit(name, catalog) : Result<void>();
    }));
    depth.clear();
    for (const auto& some : found) names.insert(names.end(), some.begin(), some.end());
    for (const auto& some : below) depth.insert(depth.end(), some.begin(), some.end());
    if (is_known) std::erase_if(depth, [&is_known](const Place& place) { return is_known(place.name); });
  }
  std::ranges::sort(names);
  return names;
}

}  // namespace sluice::backup
