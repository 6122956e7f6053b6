#pragma once

#include "net/bucket/bucket_client.h"

namespace sluice::backup {

/// Removes the versions below `prefix` that were replaced or deleted before `before_ms`, and then the marks
/// of those deletions. Changes nothing that a reader of the latest versions sees. Blocks.
Result<void> remove_former_versions(const net::BucketClient& client, net::BucketClient::Send send,
                                    const std::string& prefix, std::int64_t before_ms);

}  // namespace sluice::backup
