#pragma once

#include "backup/store/location.h"

namespace sluice::backup {

/// A store below a prefix of an S3 bucket. Errc::invalid_argument if an option is wrong. See open_store().
Result<std::unique_ptr<ObjectStore>> open_s3_store(const Location& location, int attempts);

}  // namespace sluice::backup
