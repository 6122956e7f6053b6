#pragma once

#include <memory>
#include <string>

#include "backup/store/keys.h"
#include "backup/store/object_store.h"

namespace sluice::backup {

/// Returns a store that encrypts every object of `store` with the first of `keys` (decision 0031). Sizes and
/// offsets are those of the content. `root` is empty if the store is a whole backup. Otherwise it is the
/// store's path with a final slash, whose end belongs to the names of the objects.
///
/// Without keys, it passes the objects through. In both cases, a missing key is Errc::invalid_argument and
/// never counts as damage, and prepare_for_writing() refuses to mix encrypted and plain objects.
std::unique_ptr<ObjectStore> with_encryption(std::unique_ptr<ObjectStore> store, std::string root,
                                             const Result<Keys>& keys);

}  // namespace sluice::backup
