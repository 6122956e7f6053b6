#include "storage/marker_store.h"

#include <array>

#include "storage/store.h"

namespace sluice::storage {
namespace {

const char* marker_prefix(Marker kind) {
  constexpr std::array kPrefixes{"rescan-",         "sync-failed-", "unlogged-commits-", "forwarded-commit-",
                                 "retained-wal-",   "new-file-",    "leftover-wal-",     "rename",
                                 "client-journal-", "missing",      "foreign-change-"};
  return kPrefixes.at(static_cast<std::size_t>(kind));
}

}  // namespace

std::string MarkerStore::path(Marker kind, std::string_view database) const {
  return directory_ + "/" + marker_prefix(kind) + escape_name(database);
}

Result<bool> MarkerStore::exists(Marker kind, std::string_view database) const {
  return fs_.exists(path(kind, database));
}

Result<void> MarkerStore::create(Marker kind, std::string_view database) const {
  TRY(create_unsynced(kind, database));
  return fs_.sync_directory(directory_);
}

Result<void> MarkerStore::create_unsynced(Marker kind, std::string_view database) const {
  TRY(fs_.open(path(kind, database), {.write = true, .create = true}));
  return {};
}

Result<void> MarkerStore::write(Marker kind, std::string_view database, ByteView content) const {
  return write_file_atomically(fs_, path(kind, database), content);
}

Result<void> MarkerStore::remove(Marker kind, std::string_view database) const {
  const Result<void> removed = fs_.unlink(path(kind, database));
  if (removed.has_error()) return removed.error().code == Errc::not_found ? Result<void>() : removed;
  return fs_.sync_directory(directory_);
}

Result<void> MarkerStore::remove_unsynced(Marker kind, std::string_view database) const {
  return unlink_if_exists(fs_, path(kind, database));
}

Result<void> MarkerStore::remove_all(Marker kind) const {
  TRY_ASSIGN(const auto entries, fs_.list(directory_));
  bool removed = false;
  for (const DirEntry& entry : entries) {
    if (!entry.name.starts_with(marker_prefix(kind))) continue;
    TRY(fs_.unlink(directory_ + "/" + entry.name));
    removed = true;
  }
  return removed ? fs_.sync_directory(directory_) : Result<void>();
}

}  // namespace sluice::storage
