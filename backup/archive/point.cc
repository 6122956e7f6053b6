#include "backup/archive/point.h"

#include <algorithm>

#include "backup/archive/archive.h"
#include "storage/ltx/checksum.h"

namespace sluice::backup {
namespace {

constexpr std::uint32_t kPointMagic = 0x534c5431;  // "SLT1"
/// Follows the header, where the objects of version 0.1 have a manifest update.
constexpr std::uint64_t kSecondFormatMagic = 0x534c543200000000;  // "SLT2"
constexpr std::size_t kOriginBytes = 40;
constexpr std::size_t kPointHeaderBytes = kOriginBytes + 8;

/// By PointObject::Kind.
constexpr std::array<std::string_view, 5> kKindNames{"", "-merged-", "-snapshot-", "-kept-", "-unfinished-"};
const std::string kPointDirectory = kTreeDirectory + "points/";
const std::string kPackDirectory = kTreeDirectory + "packs/";

/// Consumes untrusted bytes. Once they run out, it is no longer `ok`, and returns zeros.
struct PointInput {
  ByteView rest;
  bool ok = true;

  ByteView bytes(std::uint64_t size) {
    ok = ok && size <= rest.size();
    return ok ? std::exchange(rest, rest.subspan(size)).first(size) : ByteView();
  }
  std::uint64_t number() {
    const ByteView field = bytes(8);
    return ok ? load_be<std::uint64_t>(field.data()) : 0;
  }
};

void append_numbers(Bytes& out, std::initializer_list<std::uint64_t> numbers) {
  for (const std::uint64_t number : numbers) {
    out.resize(out.size() + 8);
    store_be<std::uint64_t>(out.data() + out.size() - 8, number);
  }
}

bool has_valid_crc(ByteView bytes) {
  return bytes.size() >= 8 &&
         load_be<std::uint64_t>(bytes.last(8).data()) == ltx::crc64(bytes.first(bytes.size() - 8));
}

void encode_origin(const TreeOrigin& origin, Bytes& out) {
  append_numbers(
      out, {std::uint64_t{kPointMagic} << 32 | origin.epoch_id, static_cast<std::uint64_t>(origin.time_ms),
            origin.cluster, origin.epoch.value(), origin.sequence});
}

TreeOrigin decode_origin(PointInput& in) {
  const std::uint64_t magic_and_id = in.number();
  in.ok = in.ok && magic_and_id >> 32 == kPointMagic;
  return {static_cast<std::int64_t>(in.number()), in.number(), Epoch(in.number()),
          static_cast<std::uint32_t>(magic_and_id), in.number()};
}

void encode_point(const Point& point, Bytes& out) {
  encode_origin(point.origin, out);
  append_numbers(out, {point.is_pinned ? 1u : point.identity});
  const Bytes update = storage::encode_manifest_update(point.update);
  // Growing by itself, the buffer of a large point would take three times its size for a moment.
  constexpr std::size_t kContentBytes = sizeof(storage::Digest) + 7 * sizeof(std::uint64_t);
  if (point.update.complete) out.reserve(out.size() + update.size() + point.contents.size() * kContentBytes);
  out.insert(out.end(), update.begin(), update.end());
  for (const auto& [path, entry] : point.update.entries) {
    if (entry.file.size == 0) continue;
    const auto& [base, extents] = point.contents.at(path);
    out.insert(out.end(), base.begin(), base.end());
    append_numbers(out, {extents.size()});
    for (const Extent& one : extents)
      append_numbers(out, {one.position, one.length, one.pack.number, one.pack.random, one.offset});
  }
  append_numbers(out, {point.times.size()});
  for (const auto& [path, time_ms] : point.times) append_numbers(out, {static_cast<std::uint64_t>(time_ms)});
  append_numbers(out, {point.modifications.size()});
  for (const auto& [path, one] : point.modifications) {
    append_numbers(out, {static_cast<std::uint64_t>(one.time_ns), one.checksum.value(), path.size()});
    out.insert(out.end(), as_bytes(path).begin(), as_bytes(path).end());
  }
}

/// Decodes the update, the contents and the times.
void decode_changes(PointInput& in, bool is_first_format, Point& point) {
  auto update = storage::decode_manifest_update(in.rest);
  in.ok = in.ok && update.has_value() && update->moves.empty();
  if (!in.ok) return;
  point.update = std::move(*update);
  for (const auto& [path, entry] : point.update.entries) {
    if (entry.file.size == 0) continue;
    auto& [base, extents] = point.contents[path];
    if (!is_first_format) std::ranges::copy(in.bytes(base.size()), base.begin());
    for (std::uint64_t left = in.number(); left != 0 && in.ok; --left) {
      const Extent extent{in.number(), in.number(), {in.number(), in.number()}, in.number()};
      const std::uint64_t free_from = extents.empty() ? 0 : extents.back().range().end;
      const bool begins_in_file = free_from <= extent.position && extent.position < entry.file.size;
      const bool ends_in_file = extent.length != 0 && extent.length <= entry.file.size - extent.position;
      if (!begins_in_file || !ends_in_file || extent.offset > INT64_MAX) in.ok = false;
      extents.push_back(extent);
    }
  }
  if (is_first_format ? in.rest.empty() : in.number() == 0) return;
  for (const auto& [path, entry] : point.update.entries)
    point.times[path] = static_cast<std::int64_t>(in.number());
}

std::optional<Points> decode_points(ByteView bytes) {
  if (!has_valid_crc(bytes)) return std::nullopt;
  PointInput in{bytes.first(bytes.size() - 8)};
  const TreeOrigin origin = decode_origin(in);
  in.number();  // the header's CRC
  Points content;
  if (PointInput(in).number() != kSecondFormatMagic) {
    decode_changes(in, true, content.points.emplace_back(Point{origin}));
  } else {
    in.number();
    for (std::uint64_t left = in.number(); left != 0 && in.ok; --left) {
      Point& point = content.points.emplace_back(Point{decode_origin(in)});
      point.identity = in.number();
      point.is_pinned = point.identity == 1;
      decode_changes(in, false, point);
      for (std::uint64_t paths = in.number(); paths != 0 && in.ok; --paths) {
        const Modification one{static_cast<std::int64_t>(in.number()), Checksum(in.number())};
        point.modifications.emplace(as_text(in.bytes(in.number())), one);
      }
    }
    for (std::uint64_t left = in.number(); left != 0 && in.ok; --left) {
      const PackId id{in.number(), in.number()};
      const ByteView pack = in.bytes(in.number());
      content.packs[id] = std::make_shared<Bytes>(pack.begin(), pack.end());
    }
  }
  return in.ok && in.rest.empty() ? std::optional(std::move(content)) : std::nullopt;
}

/// Skips the keys that PointObject::key() cannot give.
PointObjects to_point_objects(std::vector<ObjectInfo> listed) {
  using Kind = PointObject::Kind;
  PointObjects objects;
  for (ObjectInfo& info : listed) {
    const std::string_view name = std::string_view(info.key).substr(kPointDirectory.size());
    if (name.size() < 33) continue;
    const auto number_at = [name](std::size_t at) { return parse_hex(name.substr(at, 16)).value_or(0); };
    const auto named = std::ranges::find_if(kKindNames, [name](std::string_view one) {
      return name.substr(33).starts_with(one) && !one.empty();
    });
    const Kind kind =
        named == kKindNames.end() ? Kind::upload : static_cast<Kind>(named - kKindNames.begin());
    PointObject object{number_at(0), number_at(name.size() - 16), number_at(17), kind};
    if (object.key() != info.key || (object.first > object.last && object.generation != 0) ||
        object.last >= UINT32_MAX)
      continue;
    object.info = std::move(info);
    objects.push_back(std::move(object));
  }
  std::ranges::sort(objects, {},
                    [](const PointObject& one) { return std::tuple(one.generation, one.last, one.kind); });
  return objects;
}

}  // namespace

std::string PackId::key() const {
  return kPackDirectory + to_hex(number) + "-" + to_hex(random);
}

std::optional<PackId> PackId::from_key(std::string_view key) {
  if (!key.starts_with(kPackDirectory) || key.size() != kPackDirectory.size() + 33) return std::nullopt;
  const auto number = parse_hex(key.substr(kPackDirectory.size(), 16));
  const auto random = parse_hex(key.substr(key.size() - 16));
  return number && random ? std::optional(PackId{*number, *random}) : std::nullopt;
}

// The last index comes first, so that a listing can skip the objects before a snapshot.
std::string PointObject::key() const {
  const std::string key = kPointDirectory + to_hex(generation) + "/" + to_hex(last);
  return kind == Kind::upload
             ? key
             : key + std::string(kKindNames.at(static_cast<std::size_t>(kind))) + to_hex(first);
}

Extents slice(const Extents& extents, storage::ByteRange range) {
  Extents parts;
  auto it = std::ranges::upper_bound(extents, range.begin, {},
                                     [](const Extent& extent) { return extent.range().end; });
  for (; !range.empty() && it != extents.end() && it->position < range.end; ++it) {
    const storage::ByteRange part = it->range().within(range);
    parts.push_back({part.begin, part.size(), it->pack, it->offset + (part.begin - it->position)});
  }
  return parts;
}

Result<std::vector<std::uint64_t>> list_generations(ObjectStore& store) {
  TRY_ASSIGN(const auto names, empty_if_missing(store.list_directories(kPointDirectory)));
  std::vector<std::uint64_t> generations;
  for (const std::string& name : names)
    if (const auto number = parse_hex(name); number && *number != 0) generations.push_back(*number);
  std::ranges::sort(generations);
  return generations;
}

Result<PointObjects> list_points(ObjectStore& store, std::uint64_t generation, std::uint64_t from) {
  const std::string directory = kPointDirectory + to_hex(generation) + "/";
  TRY_ASSIGN(auto listed, store.list(directory, from == 0 ? "" : directory + to_hex(from - 1) + "z"));
  return to_point_objects(std::move(listed));
}

Result<PointObjects> list_all_points(ObjectStore& store) {
  TRY_ASSIGN(auto listed, store.list(kPointDirectory, ""));
  PointObjects objects = to_point_objects(std::move(listed));
  std::erase_if(objects, [](const PointObject& object) { return object.generation == 0; });
  return objects;
}

Result<std::map<PackId, std::uint64_t>> list_packs(ObjectStore& store) {
  TRY_ASSIGN(const auto objects, store.list(kPackDirectory, ""));
  std::map<PackId, std::uint64_t> packs;
  for (const ObjectInfo& object : objects)
    if (const auto pack = PackId::from_key(object.key)) packs[*pack] = object.size;
  return packs;
}

// A merged object sorts after an upload with the same end, and replaces it. That upload may come from a
// writer that has lost its turn (TreeUploader::append()).
PointObjects plan_points(const PointObjects& listed, std::uint64_t from) {
  PointObjects plan;
  for (const PointObject& object : listed) {
    const std::uint64_t next = plan.empty() ? from : plan.back().last + 1;
    if (object.kind == PointObject::Kind::snapshot || object.last < from || object.first > next) continue;
    while (!plan.empty() && object.first <= std::max(plan.back().first, from)) plan.pop_back();
    if (plan.empty() || plan.back().last != object.last) plan.push_back(object);
  }
  return plan;
}

Error bad_object(const ObjectStore& store, const PointObject& object) {
  return make_error(Errc::corrupt, store.url() + "/" + object.key() + " is missing or corrupt");
}

Result<TreeOrigin> read_origin(ObjectStore& store, const PointObject& object) {
  std::array<std::byte, kPointHeaderBytes> header{};
  const Result<void> read = store.read(object.key(), 0, header);
  if (read.has_error() && !is_object_damage(read.error())) return read.error();
  PointInput in{header, read.has_value() && has_valid_crc(header)};
  const TreeOrigin origin = decode_origin(in);
  return in.ok ? Result<TreeOrigin>(origin) : bad_object(store, object);
}

Result<Points> read_points(ObjectStore& store, const PointObject& object) {
  if (object.info.size > 4 * storage::kMaxManifestBytes) return bad_object(store, object);
  Bytes bytes(object.info.size);
  for (std::size_t at = 0; at < bytes.size(); at += ObjectStore::kMaxReadBytes) {
    const std::size_t size = std::min(bytes.size() - at, ObjectStore::kMaxReadBytes);
    const Result<void> read = store.read(object.key(), at, ByteSpan(bytes).subspan(at, size));
    if (read.has_error()) return is_object_damage(read.error()) ? bad_object(store, object) : read.error();
  }
  auto content = decode_points(bytes);
  if (content && object.generation == 0) return std::move(*content);
  const std::uint64_t count = object.kind == PointObject::Kind::merged ? object.last - object.first + 1 : 1;
  if (!content || content->points.size() != count) return bad_object(store, object);
  const auto fits = [&object](const Point& point) { return point.update.complete == object.is_complete(); };
  return std::ranges::all_of(content->points, fits) ? Result<Points>(std::move(*content))
                                                    : bad_object(store, object);
}

Result<void> write_points(ObjectStore& store, const PointObject& object, const Points& content) {
  const TreeOrigin& origin = content.points.back().origin;
  Bytes out;
  encode_origin(origin, out);
  append_numbers(out, {ltx::crc64(out), kSecondFormatMagic, content.points.size()});
  for (const Point& point : content.points) encode_point(point, out);
  append_numbers(out, {content.packs.size()});
  for (const auto& [id, pack] : content.packs) {
    append_numbers(out, {id.number, id.random, pack->size()});
    out.insert(out.end(), pack->begin(), pack->end());
  }
  append_numbers(out, {ltx::crc64(out)});
  return store.put(object.key(), out, origin.time_ms, IfExists::fail);
}

}  // namespace sluice::backup
