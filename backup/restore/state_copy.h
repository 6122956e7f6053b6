#pragma once

#include "backup/store/object_store.h"

namespace sluice::backup {

/// Makes the empty store `to` a backup that has only the latest state of `from`, databases and files
/// together. A primary may go on writing `from`. Does not verify the content. Blocks.
Result<void> copy_latest_state(ObjectStore& from, ObjectStore& to);

}  // namespace sluice::backup
