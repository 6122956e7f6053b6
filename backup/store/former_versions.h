#pragma once

#include "net/bucket/bucket_client.h"

namespace sluice::backup {

struct FormerVersions {
  std::string prefix;
  FunctionRef<Result<bool>(const std::string& key)> includes;  ///< for the keys below `prefix`
  std::int64_t before_ms = 0;  ///< they were replaced or deleted earlier, by the store's clock
};

/// Removes them, and then the marks of those deletions. Changes nothing that a reader of the latest versions
/// sees. Blocks.
Result<void> remove_former_versions(const net::BucketClient& client, net::BucketClient::Send send,
                                    const FormerVersions& which);

}  // namespace sluice::backup
