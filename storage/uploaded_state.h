// DATA/uploaded: the state with which a primary has left the backup (docs/internals/formats.md). A server
// that recovers that backup begins a new lineage, so nothing else shows that it has this node's data (I8).
#pragma once

#include "storage/store.h"

namespace sluice::storage {

/// Runs `upload`, which must bring everything that `is_included` into the backup while this node holds the
/// lease (I21). If it succeeds, records the state from before the call.
Result<void> record_upload(Store& store, FunctionRef<bool(const std::string&)> is_included,
                           FunctionRef<Result<void>()> upload);
/// True if the database has the recorded state. The empty name stands for the ordinary files. Blocks on disk.
bool has_uploaded_state(const Store& store, const std::string& name);

}  // namespace sluice::storage
