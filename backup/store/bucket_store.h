#pragma once

#include "backup/store/location.h"

namespace sluice::backup {

/// A store below a prefix of a bucket. Errc::invalid_argument if an option is wrong. See open_store().
Result<std::unique_ptr<ObjectStore>> open_bucket_store(const Location& location, int attempts);

}  // namespace sluice::backup
