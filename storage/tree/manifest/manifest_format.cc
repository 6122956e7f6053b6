#include "storage/tree/manifest/manifest_format.h"

#include <algorithm>
#include <utility>

#include "storage/ltx/checksum.h"
#include "storage/tree/manifest/extended_attributes.h"
#include "storage/types/database_name.h"

namespace sluice::storage {
namespace {

constexpr std::uint32_t kManifestMagic = 0x534c4d31;  // "SLM1"
constexpr std::size_t kUpdateHeader = 32;
constexpr std::size_t kEntryHeader = 16;
constexpr std::size_t kRenameHeader = 64;
constexpr std::size_t kUpdateTrailer = 8;
constexpr std::size_t kFileVersionHeader = 77;
constexpr std::size_t kGroupRecord = 40;
constexpr std::size_t kListedAtBytes = 16;
// Flags in the type field of an entry.
constexpr std::uint16_t kFormerEntry = 0x8000;
constexpr std::uint16_t kMoveEntry = 0x4000;
constexpr std::uint16_t kHasListedAt = 0x2000;
// Flags of a file's version.
constexpr unsigned kIsOpen = 1;
constexpr unsigned kIsFound = 2;
constexpr unsigned kHasAuthor = 4;

template <class T>
void append_number(Bytes& out, std::uint64_t value) {
  out.resize(out.size() + sizeof(T));
  store_be<T>(out.data() + out.size() - sizeof(T), static_cast<T>(value));
}

Error bad_update(const std::string& what) {
  return make_error(Errc::corrupt, "a manifest update " + what);
}

bool is_path_text(const std::string& text) {
  return text.size() <= kMaxManifestPath && text.find('\0') == std::string::npos;
}

bool is_valid_entry(const std::string& path, const ManifestEntry& entry) {
  if (!is_path_text(entry.target) || !are_valid_attributes(entry.attributes)) return false;
  if ((entry.mode & ~replicated_mode_bits(entry.type)) != 0) return false;
  if (entry.target.empty() == (entry.type == EntryType::symlink)) return false;
  return path.empty() ? entry.type == EntryType::directory : is_path_in_mount(path);
}

bool has_listed_at(const ManifestEntry& entry) {
  return entry.listed_at.txid != Txid(0);
}

bool has_author(const FileVersion& version) {
  return version.author != NodeId(0);
}

Result<std::uint64_t> decode_number(ByteView& input) {
  if (input.size() < sizeof(std::uint64_t)) return bad_update("is truncated");
  return load_be<std::uint64_t>(std::exchange(input, input.subspan(sizeof(std::uint64_t))).data());
}

Result<void> decode_entry(ByteView& input, ManifestUpdate& update) {
  if (input.size() < kEntryHeader) return bad_update("is truncated");
  const std::byte* const head = input.data();
  const auto type_field = load_be<std::uint16_t>(head);
  const int type = type_field & ~(kFormerEntry | kMoveEntry | kHasListedAt);
  ManifestEntries& entries = (type_field & kFormerEntry) != 0 ? update.former : update.entries;
  const std::size_t path_size = load_be<std::uint16_t>(head + 12);
  const std::size_t target_size = load_be<std::uint16_t>(head + 14);
  if (input.size() < kEntryHeader + path_size + target_size) return bad_update("is truncated");
  if (type > static_cast<std::uint16_t>(EntryType::file)) return bad_update("has an unknown entry type");
  std::string path(as_text(input.subspan(kEntryHeader, path_size)));
  std::string text(as_text(input.subspan(kEntryHeader + path_size, target_size)));
  input = input.subspan(kEntryHeader + path_size + target_size);
  if ((type_field & kMoveEntry) != 0) {
    if (update.complete || !is_path_in_mount(path) || !is_path_in_mount(text) || is_at_or_below(path, text) ||
        is_at_or_below(text, path))
      return bad_update("has an invalid move");
    update.moves.push_back({std::move(path), std::move(text)});
    return {};
  }
  ManifestEntry entry{static_cast<EntryType>(type), load_be<std::uint32_t>(head + 4),
                      load_be<std::uint32_t>(head + 8), load_be<std::uint16_t>(head + 2)};
  (entry.is_file() || entry.type == EntryType::directory ? entry.attributes : entry.target) = std::move(text);
  if (!is_valid_entry(path, entry)) return bad_update("has an invalid path, mode, attribute or link target");
  if (entry.is_file()) {
    TRY_ASSIGN(entry.file, decode_file_version(input));
  }
  if ((type_field & kHasListedAt) != 0) {
    TRY_ASSIGN(const std::uint64_t epoch, decode_number(input));
    TRY_ASSIGN(const std::uint64_t txid, decode_number(input));
    if (entry.type != EntryType::database || txid == 0) return bad_update("has an invalid position");
    entry.listed_at = {Epoch(epoch), Txid(txid)};
  }
  entries.insert_or_assign(entries.end(), std::move(path), std::move(entry));
  return {};
}

void encode_entry(const std::string& path, const ManifestEntry& entry, std::uint16_t flags, Bytes& out) {
  if (has_listed_at(entry)) flags |= kHasListedAt;
  append_number<std::uint16_t>(out, flags | static_cast<std::uint16_t>(entry.type));
  append_number<std::uint16_t>(out, entry.mode);
  append_number<std::uint32_t>(out, entry.uid);
  append_number<std::uint32_t>(out, entry.gid);
  append_number<std::uint16_t>(out, path.size());
  append_number<std::uint16_t>(out, entry.target.size() + entry.attributes.size());  // one of them is empty
  for (const ByteView text : {as_bytes(path), as_bytes(entry.target), as_bytes(entry.attributes)})
    out.insert(out.end(), text.begin(), text.end());
  if (entry.is_file()) encode_file_version(entry.file, out);
  if (has_listed_at(entry))
    for (const std::uint64_t number : {entry.listed_at.epoch.value(), entry.listed_at.txid.value()})
      append_number<std::uint64_t>(out, number);
}

void encode_rename(const Rename& rename, Bytes& out) {
  const DatabaseState& first = rename.first;
  for (const std::uint64_t number :
       {rename.sequence, rename.last.value(), first.pos.txid.value(), first.pos.checksum.value(),
        first.epoch.value(), static_cast<std::uint64_t>(first.timestamp_ms)})
    append_number<std::uint64_t>(out, number);
  for (const std::uint32_t number : {first.page_size, first.commit, first.identity.value()})
    append_number<std::uint32_t>(out, number);
  append_number<std::uint16_t>(out, rename.from.size());
  append_number<std::uint16_t>(out, rename.to.size());
  for (const ByteView text : {as_bytes(rename.from), as_bytes(rename.to)})
    out.insert(out.end(), text.begin(), text.end());
}

bool is_valid_rename(const Rename& rename) {
  const DatabaseState& first = rename.first;
  if (!rename.from.empty() && check_database_name(rename.from).has_error()) return false;
  if (check_database_name(rename.to).has_error()) return false;
  if (rename.from == rename.to || rename.last == Txid(0) || rename.last.value() == UINT64_MAX) return false;
  return first.pos.txid != Txid(0) && first.pos.checksum != kEmptyChecksum && first.commit != 0 &&
         valid_page_size(first.page_size) && first.identity.value() <= kMaxDatabaseId;
}

Result<Rename> decode_rename(ByteView& input) {
  if (input.size() < kRenameHeader) return bad_update("is truncated");
  const std::byte* const head = input.data();
  const auto u64 = [head](std::size_t offset) { return load_be<std::uint64_t>(head + offset); };
  const auto u32 = [head](std::size_t offset) { return load_be<std::uint32_t>(head + offset); };
  const std::size_t from_size = load_be<std::uint16_t>(head + 60);
  const std::size_t to_size = load_be<std::uint16_t>(head + 62);
  if (input.size() < kRenameHeader + from_size + to_size) return bad_update("is truncated");
  const DatabaseState first{{Txid(u64(16)), Checksum(u64(24))}, Epoch(u64(32)),     u32(48), u32(52),
                            static_cast<std::int64_t>(u64(40)), DatabaseId(u32(56))};
  Rename rename{u64(0), std::string(as_text(input.subspan(kRenameHeader, from_size))), Txid(u64(8)),
                std::string(as_text(input.subspan(kRenameHeader + from_size, to_size))), first};
  if (!is_valid_rename(rename)) return bad_update("has an invalid rename");
  input = input.subspan(kRenameHeader + from_size + to_size);
  return rename;
}

}  // namespace

Digest FileVersion::group_key(std::uint64_t index) const {
  if (index >= group_count()) return {};
  if (groups == nullptr) return digest;
  const auto group = groups->find(index);
  return group != groups->end() ? group->second : Digest{};
}

void encode_group_digests(const GroupDigests& groups, Bytes& out) {
  for (const auto& [index, digest] : groups) {
    append_number<std::uint64_t>(out, index);
    out.insert(out.end(), digest.begin(), digest.end());
  }
}

void encode_file_version(const FileVersion& version, Bytes& out) {
  for (const std::uint64_t number :
       {version.id, version.size, static_cast<std::uint64_t>(version.modified_ns), version.sequence,
        static_cast<std::uint64_t>(version.published_ms)})
    append_number<std::uint64_t>(out, number);
  out.insert(out.end(), version.digest.begin(), version.digest.end());
  out.push_back(static_cast<std::byte>((version.is_open ? kIsOpen : 0) | (version.is_found ? kIsFound : 0) |
                                       (has_author(version) ? kHasAuthor : 0)));
  append_number<std::uint32_t>(out, version.groups != nullptr ? version.groups->size() : 0);
  if (has_author(version)) append_number<std::uint64_t>(out, version.author.value());
  if (version.groups != nullptr) encode_group_digests(*version.groups, out);
}

Result<FileVersion> decode_file_version(ByteView& input) {
  if (input.size() < kFileVersionHeader) return bad_update("is truncated");
  const auto u64 = [&input](std::size_t offset) { return load_be<std::uint64_t>(input.data() + offset); };
  const auto flags = std::to_integer<unsigned>(input[72]);
  FileVersion version{.id = u64(0),
                      .size = u64(8),
                      .modified_ns = static_cast<std::int64_t>(u64(16)),
                      .sequence = u64(24),
                      .published_ms = static_cast<std::int64_t>(u64(32)),
                      .is_open = (flags & kIsOpen) != 0,
                      .is_found = (flags & kIsFound) != 0};
  std::ranges::copy(input.subspan(40, version.digest.size()), version.digest.begin());
  if (version.size > INT64_MAX) return bad_update("has an impossible file size");
  const std::size_t count = load_be<std::uint32_t>(input.data() + 73);
  input = input.subspan(kFileVersionHeader);
  if ((flags & kHasAuthor) != 0) {
    TRY_ASSIGN(const std::uint64_t author, decode_number(input));
    version.author = NodeId(author);
  }
  if (input.size() / kGroupRecord < count) return bad_update("is truncated");
  GroupDigests groups;
  for (; groups.size() < count; input = input.subspan(kGroupRecord)) {
    if (version.group_count() == 1 || u64(0) >= version.group_count() || groups.contains(u64(0)))
      return bad_update("has an impossible part of a file");
    std::ranges::copy(input.subspan(8, version.digest.size()), groups[u64(0)].begin());
  }
  if (version.group_count() > 1) version.groups = std::make_shared<GroupDigests>(std::move(groups));
  return version;
}

void encode_manifest_entry(const std::string& path, const ManifestEntry& entry, Bytes& out) {
  encode_entry(path, entry, 0, out);
}

std::size_t encoded_entry_bytes(const std::string& path, const ManifestEntry& entry) {
  const std::size_t groups = entry.file.groups != nullptr ? entry.file.groups->size() : 0;
  return kEntryHeader + path.size() + entry.target.size() + entry.attributes.size() +
         (has_listed_at(entry) ? kListedAtBytes : 0) + (has_author(entry.file) ? sizeof(std::uint64_t) : 0) +
         (entry.is_file() ? kFileVersionHeader + groups * kGroupRecord : 0);
}

Bytes encode_manifest_update(const ManifestUpdate& update) {
  Bytes out;
  append_number<std::uint32_t>(out, kManifestMagic);
  append_number<std::uint32_t>(out, update.complete ? 1u : 0u);
  append_number<std::uint64_t>(out, update.version.epoch.value());
  append_number<std::uint64_t>(out, update.version.sequence);
  append_number<std::uint32_t>(out, update.moves.size() + update.entries.size() + update.former.size());
  append_number<std::uint32_t>(out, update.renames.size());
  for (const DirectoryMove& move : update.moves)
    encode_entry(move.from, {.target = move.to}, kMoveEntry, out);
  for (const auto& [path, entry] : update.entries) encode_manifest_entry(path, entry, out);
  for (const auto& [path, entry] : update.former) encode_entry(path, entry, kFormerEntry, out);
  for (const Rename& rename : update.renames) encode_rename(rename, out);
  append_number<std::uint64_t>(out, ltx::crc64(out));
  return out;
}

Result<ManifestUpdate> decode_manifest_update(ByteView& input) {
  if (input.size() < kUpdateHeader) return bad_update("is truncated");
  const std::byte* const head = input.data();
  if (load_be<std::uint32_t>(head) != kManifestMagic)
    return bad_update("is damaged or has an unknown format");
  ManifestUpdate update;
  update.complete = load_be<std::uint32_t>(head + 4) != 0;
  update.version = {Epoch(load_be<std::uint64_t>(head + 8)), load_be<std::uint64_t>(head + 16)};
  ByteView rest = input.subspan(kUpdateHeader);
  for (auto left = load_be<std::uint32_t>(head + 24); left != 0; --left) TRY(decode_entry(rest, update));
  for (auto left = load_be<std::uint32_t>(head + 28); left != 0; --left) {
    TRY_ASSIGN(Rename rename, decode_rename(rest));
    update.renames.push_back(std::move(rename));
  }
  if (rest.size() < kUpdateTrailer) return bad_update("is truncated");
  if (load_be<std::uint64_t>(rest.data()) != ltx::crc64(input.first(input.size() - rest.size())))
    return bad_update("is damaged (CRC mismatch)");
  if (update.complete && !update.entries.contains("")) return bad_update("lacks the root");
  input = rest.subspan(kUpdateTrailer);
  return update;
}

bool is_path_in_mount(const std::string& path) {
  const std::string delimited = "/" + path + "/";
  for (const char* component : {"//", "/./", "/../"})
    if (delimited.find(component) != std::string::npos) return false;
  return is_path_text(path);
}

std::string manifest_parent(const std::string& path) {
  const std::size_t slash = path.rfind('/');
  return path.substr(0, slash == std::string::npos ? 0 : slash);
}

bool may_grant_more(const ManifestEntry& now, const ManifestEntry& before) {
  const unsigned reading = before.type == EntryType::database ? 0444 : 0555;
  if ((before.mode & reading) == reading) return false;  // it has hidden nothing
  return now.uid != before.uid || now.gid != before.gid || (now.mode & ~before.mode & reading) != 0;
}

std::vector<std::string> directories_above(std::string path) {
  std::vector<std::string> directories;
  while (!path.empty()) directories.push_back(path = manifest_parent(path));
  return directories;
}

}  // namespace sluice::storage
