// Undoes what a crash has left of a change in several steps, so that the manifest wins over the disk.
// adopt_files() calls these before the node serves.
#pragma once

#include <map>
#include <string>

#include "storage/store.h"

namespace sluice::storage {

/// `twin` is a second inode of the file `id`: each new version gets a new inode, which takes the file's names
/// one by one. Gives the names that the manifest lists for `id` back to that file. A replica also removes the
/// names that it had not listed yet. Other content stays in lost+found.
Result<void> rejoin_twin(Store& store, const FilePtr& twin, std::uint64_t id);

/// Gives a replica's files the owner, the mode and the extended attributes of their entries, because either
/// can have reached the disk without the other. `stored_ids` has their names, each with the id that the start
/// has found on the inode.
void restore_rights(Store& store, const std::map<std::string, std::uint64_t>& stored_ids);

}  // namespace sluice::storage
