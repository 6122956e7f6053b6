#pragma once

#include "backup/store/location.h"
#include "net/bucket/bucket_client.h"

namespace sluice::backup {

/// How every client reaches the bucket of `location`.
net::BucketOptions bucket_options(const Location& location);
/// The headers that the options of `location` give each object. Errc::invalid_argument if an option is wrong.
Result<net::PartedUpload> object_headers(const Location& location);

/// A store below a prefix of a bucket. Errc::invalid_argument if an option is wrong. See open_store().
Result<std::unique_ptr<ObjectStore>> open_bucket_store(const Location& location, int attempts);

}  // namespace sluice::backup
