#include "storage/tree/rename_record.h"

#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest_file.h"
#include "storage/tree/manifest_applier.h"

namespace sluice::storage {
namespace {

std::string rename_record_path(const Store& store) {
  return store.data_dir() + "/renaming";
}

// A file with one name moves in one step, and adopt_files() finds it.
bool may_rename_in_steps(Store& store, const ManifestUpdate& change) {
  bool has_departure = false;
  bool has_arrival = false;
  for (const auto& [path, entry] : change.entries) {
    const ManifestEntry before = store.manifest().find(path);
    if (before.type == entry.type && before.target == entry.target && before.file.id == entry.file.id)
      continue;
    has_departure |= before.is_file()
                         ? store.files().find(path).names.size() > 1 || entry.type == EntryType::symlink
                         : before.type != EntryType::absent;
    has_arrival |= entry.type != EntryType::absent;
  }
  return !change.moves.empty() || (has_departure && has_arrival);
}

Result<void> remove_rename_record(Store& store) {
  ignore_error(store.manifest_file().sync(), "a record that stayed would undo later changes");
  TRY(unlink_if_exists(store.fs(), rename_record_path(store)));
  return store.fs().sync_directory(store.data_dir());
}

}  // namespace

RenameRecord::RenameRecord(Store& store, const ManifestUpdate& change)
    : store_(store), is_needed_(may_rename_in_steps(store, change)) {
  if (!is_needed_) return;
  ignore_error(store.manifest_file().sync(), "a rename must work on a full disk");
  ignore_error(write_file_atomically(store.fs(), rename_record_path(store), encode_manifest_update(change)),
               "a rename must work on a full disk");
}

RenameRecord::~RenameRecord() {
  if (is_needed_) ignore_error(remove_rename_record(store_), "only a failed disk refuses a removal");
}

Result<void> complete_recorded_rename(Store& store, bool is_hot_restart) {
  const Result<Bytes> record = read_file(store.fs(), rename_record_path(store), 2 * kMaxManifestBytes);
  if (record.has_error()) return record.error().code == Errc::not_found ? Result<void>() : record.error();
  ByteView rest = *record;
  ManifestUpdate change = value_or(decode_manifest_update(rest), {}, "a torn record precedes its rename");
  // Unlike Manifest::expand(), this keeps the entries that have reached the new directory already.
  for (const DirectoryMove& move : change.moves) {
    for (const auto& [path, entry] : store.manifest().subtree(move.from)) {
      change.entries[path] = {};
      change.entries[move.to + path.substr(move.from.size())] = entry;
    }
  }
  // The content of new versions is gone, so each file arrives with the version that this node has.
  ManifestUpdate update{store.manifest().version()};
  for (auto& [path, entry] : change.entries) {
    if (entry.is_file()) {
      const FileTable::View own = store.files().find(entry.file.id);
      if (own.content == nullptr) continue;
      entry.file = own.version;
      entry.content = own.content;
    }
    update.entries.emplace(path, std::move(entry));
  }
  if (!is_hot_restart) ManifestApplier(Placement{store, nullptr}).apply(std::move(update));
  return remove_rename_record(store);
}

}  // namespace sluice::storage
