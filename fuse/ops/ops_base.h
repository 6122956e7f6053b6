#pragma once

#include "fuse/ops/file_publisher.h"
#include "fuse/ops/in_use_guard.h"
#include "fuse/ops/stale_retries.h"

namespace sluice::fuse {

/// The components that the handlers of requests share. Operations owns them.
struct OpsBase {
  const OperationParts& p_;
  Dispatcher& dispatcher_;
  NameResolver& names_;
  OpenNodes& open_nodes_;
  StaleRetries& retries_;
  FilePublisher& publisher_;
  InUseGuard& in_use_;
};

}  // namespace sluice::fuse
