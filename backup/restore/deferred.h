// The databases that a recovery has left for later.
#pragma once

#include "storage/store.h"

namespace sluice::backup {

/// DATA/restore, which receives the downloads of a recovery.
std::string staging_dir(const storage::Store& local);
std::string deferred_list_path(const storage::Store& local);

/// A database that a node downloads while it serves (decision 0035).
struct DeferredDatabase {
  std::string name;
  std::string url;  ///< of the store with its latest state
  std::uint64_t size = 0;
  std::int64_t modified_ms = 0;
  std::uint64_t txid = 0;  ///< of that state
};
/// The list that Recovery::install() has left in DATA/restore; empty if there is none.
Result<std::vector<DeferredDatabase>> read_deferred(const storage::Store& local);

}  // namespace sluice::backup
