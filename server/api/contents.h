#pragma once

#include "api/node_contents.h"
#include "server/api/api.h"

namespace sluice::server {

/// What the primary's mount has, including all that clients have written so far. Blocks on the disk.
Result<NodeContents> list_contents(ApiNode& node, ApiRole& role);
/// Reads every file and database, and clears the digest or the position of those that the disk has damaged.
void forget_damaged_content(storage::Store& store, NodeContents& contents,
                            const std::function<bool()>& cancelled);

}  // namespace sluice::server
