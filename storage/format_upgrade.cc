#include "storage/format_upgrade.h"

#include <utility>

namespace sluice::storage {
namespace {

constexpr const char* kOldEpochsFile = "/reigns";
/// Marker file prefixes: in DATA/tmp (format 1) and in DATA/state (format 2).
constexpr std::pair<std::string_view, const char*> kRenamedMarkers[] = {
    {"unjournaled-", "rescan-"},
    {"sync-failed-", "sync-failed-"},
    {"stray-commits-", "unlogged-commits-"},
    {"halted-commit-", "forwarded-commit-"},
    {"precious-wal-", "retained-wal-"},
};

Result<void> copy_and_sync(FileSystem& fs, const std::string& from, const std::string& to) {
  TRY_ASSIGN(const auto source, fs.open(from, {}));
  TRY_ASSIGN(const auto target, fs.open(to, {.write = true, .create = true, .exclusive = true}));
  Bytes piece(std::size_t{64} << 10);
  for (std::uint64_t at = 0;;) {
    TRY_ASSIGN(const std::size_t n, source->read_at(at, piece));
    if (n == 0) return target->sync_data();
    TRY(target->write_at(at, ByteView(piece).first(n)));
    at += n;
  }
}

}  // namespace

Result<void> upgrade_from_format_1(FileSystem& fs, const std::string& data_dir,
                                   FunctionRef<Result<void>()> commit) {
  const std::string tmp = data_dir + "/tmp";
  const std::string state = data_dir + "/state";
  const std::string old_epochs = data_dir + kOldEpochsFile;
  const std::string epochs = data_dir + "/epochs";

  // Copies from an interrupted upgrade are stale if the older version has run since.
  TRY_ASSIGN(const auto stale_copies, fs.list(state));
  for (const DirEntry& entry : stale_copies) TRY(fs.unlink(state + "/" + entry.name));
  TRY(unlink_if_exists(fs, epochs));

  TRY_ASSIGN(const auto entries, fs.list(tmp));
  for (const DirEntry& entry : entries) {
    for (const auto& [from, to] : kRenamedMarkers) {
      if (entry.is_directory || !entry.name.starts_with(from)) continue;
      TRY(copy_and_sync(fs, tmp + "/" + entry.name, state + "/" + to + entry.name.substr(from.size())));
    }
  }
  TRY_ASSIGN(const bool has_epochs, fs.exists(old_epochs));
  if (has_epochs) TRY(copy_and_sync(fs, old_epochs, epochs));
  TRY(fs.sync_directory(state));
  TRY(fs.sync_directory(data_dir));
  return commit();
}

Result<void> finish_upgrade(FileSystem& fs, const std::string& data_dir) {
  TRY_ASSIGN(bool has_originals, fs.exists(data_dir + kOldEpochsFile));
  TRY_ASSIGN(const auto entries, fs.list(data_dir + "/tmp"));
  for (const DirEntry& entry : entries)
    for (const auto& marker : kRenamedMarkers) has_originals |= entry.name.starts_with(marker.first);
  if (!has_originals) return {};
  TRY(fs.sync_directory(data_dir));
  return unlink_if_exists(fs, data_dir + kOldEpochsFile);
}

}  // namespace sluice::storage
