#include "tests/fault/sim/planted_faults.h"

#include "storage/tree/content/file_table.h"
#include "storage/tree/manifest/manifest_file.h"
#include "tests/fault/sim/wrap.h"

namespace sluice::sim {

using storage::FileTable;

WRAP(Result<void>, sync, (FileTable*), "_ZN6sluice7storage9FileTable4syncEv");
Result<void> wrapped_sync(FileTable* table) {
  return planted == Plant::unsynced_files ? Result<void>() : real_sync(table);
}

using NameTest = FunctionRef<bool(const std::string&)>;
WRAP(Result<FileTable::View>, take_version, (FileTable*, const storage::FilePtr&, bool, NameTest),
     "_ZN6sluice7storage9FileTable30take_version_unless_half_savedERKSt10shared_ptrINS0_11TrackedFileEEbNS_"
     "11FunctionRefIFbRKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEEEEE");
Result<FileTable::View> wrapped_take_version(FileTable* table, const storage::FilePtr& file, bool is_open,
                                             NameTest holds_back) {
  Result<FileTable::View> taken = real_take_version(table, file, is_open, holds_back);
  if (planted == Plant::early_publication && taken.has_value() && !is_open)
    table->apply(*taken, storage::FileEvent::confirmed);
  return taken;
}

WRAP(void, write_ahead, (storage::ManifestFile*, storage::ManifestEntries),
     "_ZN6sluice7storage12ManifestFile11write_aheadESt3mapINSt7__cxx1112basic_stringIcSt11char_"
     "traitsIcESaIcEEENS0_13ManifestEntryESt4lessIS8_ESaISt4pairIKS8_S9_EEE");
void wrapped_write_ahead(storage::ManifestFile* file, storage::ManifestEntries entries) {
  if (planted != Plant::stray_directories) real_write_ahead(file, std::move(entries));
}

}  // namespace sluice::sim
