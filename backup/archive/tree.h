// The directories and symbolic links of a mount, which a backup keeps in one object for recovery. Only their
// latest state is kept.
#pragma once

#include "backup/store/object_store.h"
#include "storage/manifest/manifest_format.h"

namespace sluice::backup {

/// Returns no entries if the store has none. Errc::corrupt if the object is damaged.
Result<storage::ManifestEntries> read_tree(ObjectStore& store);
Result<void> write_tree(ObjectStore& store, const storage::ManifestEntries& entries, std::int64_t now_ms);

}  // namespace sluice::backup
