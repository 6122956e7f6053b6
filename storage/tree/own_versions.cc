#include "storage/tree/own_versions.h"

#include <algorithm>
#include <array>

#include "storage/tree/manifest/manifest.h"
#include "storage/types/ids.h"

namespace sluice::storage {
namespace {

/// A version's tag and modification time, and its fate in the last byte.
using SentRecord = std::array<std::byte, 17>;
/// Beyond this many records, a new version takes the place of a refused one.
constexpr std::size_t kSentRecordsBeforeReuse = 64;
constexpr std::uint64_t kMaxSentBytes = 1u << 20;

SentRecord sent_record(const FileVersion& version, SentVersions::Fate fate) {
  SentRecord record{};
  store_be<std::uint64_t>(record.data(), version.tag());
  store_be<std::uint64_t>(record.data() + 8, static_cast<std::uint64_t>(version.modified_ns));
  record.back() = static_cast<std::byte>(fate);
  return record;
}

Result<std::vector<SentRecord>> read_sent_records(FileSystem& fs, const std::string& path) {
  TRY_ASSIGN(const Bytes bytes, empty_if_missing(read_file(fs, path, kMaxSentBytes)));
  std::vector<SentRecord> records(bytes.size() / sizeof(SentRecord));
  for (std::size_t i = 0; i < records.size(); ++i)
    std::copy_n(bytes.data() + i * sizeof(SentRecord), sizeof(SentRecord), records[i].begin());
  return records;
}

auto find_sent_record(const std::vector<SentRecord>& records, const FileVersion& version) {
  return std::ranges::find_if(records, [wanted = sent_record(version, {})](const SentRecord& record) {
    return std::equal(record.begin(), record.end() - 1, wanted.begin());
  });
}

}  // namespace

std::string SentVersions::path_of(std::uint64_t id) const {
  return directory_ + "/" + to_hex(id);
}

SentVersions::Fate SentVersions::fate_of(const FileVersion& version) const {
  const auto records = value_or(read_sent_records(fs_, path_of(version.id)), {}, "its writer is refused");
  const auto record = find_sent_record(records, version);
  return record != records.end() ? static_cast<Fate>(record->back()) : Fate::not_sent;
}

// No record ever moves, so a reader needs no lock.
Result<void> SentVersions::note(const FileVersion& version, Fate fate) const {
  const std::string path = path_of(version.id);
  TRY_ASSIGN(const auto records, read_sent_records(fs_, path));
  auto slot = find_sent_record(records, version);
  if (slot == records.end() && records.size() >= kSentRecordsBeforeReuse)
    slot = std::ranges::find(records, static_cast<std::byte>(Fate::refused),
                             [](const SentRecord& record) { return record.back(); });
  TRY_ASSIGN(const bool has_directory, fs_.exists(directory_));
  if (!has_directory) TRY(fs_.make_directories(directory_));
  TRY_ASSIGN(const auto file, fs_.open(path, {.write = true, .create = true}));
  return file->write_at(static_cast<std::uint64_t>(slot - records.begin()) * sizeof(SentRecord),
                        sent_record(version, fate));
}

void SentVersions::forget(std::uint64_t id) const {
  ignore_error(fs_.unlink(path_of(id)), "it may be missing, and the next cold start removes it");
}

void SentVersions::forget_all() const {
  for (const DirEntry& file : value_or(fs_.list(directory_), {}, "this node may never have sent a file"))
    ignore_error(fs_.unlink(directory_ + "/" + file.name), "the next cold start removes it");
}

bool is_rival(Store& store, const FileTable::View& own, const FileVersion& arriving) {
  // An empty version has no bytes that could stand in for the modification.
  if (own.edit != Edit::modification || !own.needs_publication(false) || arriving.size == 0) return false;
  for (const std::string& name : own.names) {
    const FileVersion listed = store.manifest().find(name).file;
    if (listed.id != own.version.id) continue;
    // Only the name or the attributes are new. An unconfirmed version may never have reached this primary.
    if (!listed.is_unconfirmed() && listed.has_same_content(arriving)) return false;
    return SentVersions(store).fate_of(arriving) != SentVersions::Fate::sent;
  }
  return false;  // the same update has accepted the version, and has moved the listed name
}

}  // namespace sluice::storage
