// Detects a data directory that was copied or restored file by file (decision 0018). DATA/volume contains its
// own birth time or inode number, which cp, tar and rsync cannot preserve. A block-level copy looks
// unchanged.
#pragma once

#include "storage/store.h"

namespace sluice::storage {

/// Renews the node id and returns true if the directory is a copy. A directory without a stamp counts as the
/// original. Call it at a cold start, before the id is used. A copy stays one until stamp_volume().
Result<bool> renew_id_if_copied(Store& store);
/// Replaces the stamp, so that earlier copies are detected even if they are written over the existing files.
/// A failure leaves the old stamp, or a new one that may not be durable.
Result<void> stamp_volume(Store& store);

}  // namespace sluice::storage
