// A replica needs several steps to rename a directory or a link. If it crashed between them and then became
// the primary, it would publish both names or neither. DATA/renaming has the change meanwhile, so that the
// next start completes it.
#pragma once

#include "storage/store.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {

/// Keeps the record while it exists. Destroy it after the change has reached the manifest.
class RenameRecord {
 public:
  /// `change` has one directory move, or entries that differ from the manifest's. Does no I/O unless it may
  /// include such a rename.
  RenameRecord(Store& store, const ManifestUpdate& change);
  ~RenameRecord();
  RenameRecord(const RenameRecord&) = delete;
  RenameRecord& operator=(const RenameRecord&) = delete;

 private:
  Store& store_;
  const bool is_needed_;
};

/// Call it at each start, after adopt_files(). A hot restart leaves the change to the primary's next update,
/// because it cannot invalidate the kernel's names yet.
Result<void> complete_recorded_rename(Store& store, bool is_hot_restart);

}  // namespace sluice::storage
