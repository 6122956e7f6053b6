#include "storage/tree/start_repairs.h"

#include <utility>

#include "base/check.h"
#include "storage/tree/content/file_table.h"
#include "storage/tree/file_placement.h"

namespace sluice::storage {

Result<void> rejoin_twin(Store& store, const FilePtr& twin, std::uint64_t id) {
  FileTable& table = store.files();
  const FileTable::View whole = table.find(id);
  const FileTable::View part = table.view(twin);
  CHECK(whole.file != twin);
  if (whole.content == nullptr || part.content == nullptr)
    return {};  // the status reports an unreadable file
  const Placement placement{store, nullptr};
  const FilePlacement files{placement};
  bool needs_copy = part.version.size != 0 && !part.version.has_same_content(whole.version);
  for (const std::string& path : part.names) {
    const ManifestEntry listed = store.manifest().find(path);
    const bool is_link = listed.is_file() && listed.file.id == id;
    if (!is_link && (listed.type != EntryType::absent || store.last_role() != Role::replica)) continue;
    if (std::exchange(needs_copy, false)) TRY(files.keep_unacknowledged(path));
    TRY(is_link ? files.give_name(whole, path, [](const std::string&) { return false; })
                : files.remove(path));
    TRY(store.fs().sync_directory(parent_directory(store.backing_path(path))));
  }
  return {};
}

void restore_rights(Store& store, const std::map<std::string, std::uint64_t>& stored_ids) {
  const Manifest& manifest = store.manifest();
  for (const auto& [path, stored_id] : stored_ids) {
    const ManifestEntry listed = manifest.find(path);
    const FileTable::View found = store.files().find(path);
    CHECK(listed.is_file());
    // Another file may be more private than the entry, unless it has only the listed bytes and this name.
    const bool is_equal = found.content != nullptr && listed.file.has_same_content(found.version) &&
                          (found.names.size() == 1 || found.version.id == listed.file.id);
    if (stored_id != listed.file.id && !is_equal) continue;
    ignore_error(set_owner_and_mode(store.locate(path), listed), "the next start tries again");
    store.files().note_unsynced(path);
  }
}

}  // namespace sluice::storage
