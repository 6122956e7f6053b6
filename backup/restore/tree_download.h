#pragma once

#include "backup/archive/database_point.h"
#include "backup/archive/tree.h"
#include "storage/store.h"

namespace sluice::backup {

/// Gives each file in `entries`, which are from `tree`, its ManifestEntry::content, and downloads what
/// `local` lacks. The versions become unconfirmed, because they may belong to another cluster's manifest.
/// Removes the files that are damaged in the backup from `entries`, and returns their errors. `progress`
/// receives the number of finished files, on any thread. An interrupted download resumes.
Result<std::vector<Error>> download_files(ObjectStore& remote, const Tree& tree, storage::Store& local,
                                          storage::ManifestEntries& entries,
                                          FunctionRef<void(std::size_t)> progress);

/// For a database of Litestream, which records none: it belongs to the owner of `local`'s root.
Attributes default_attributes(const storage::Store& local);
/// Adds `databases` to the entries of a saved tree, in place of whatever is in their way, with any
/// directories that the tree lacks.
void add_databases(storage::ManifestEntries& entries,
                   const std::map<std::string, std::optional<Attributes>>& databases,
                   const storage::Store& local);

}  // namespace sluice::backup
