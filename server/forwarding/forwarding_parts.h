#pragma once

#include <string>

#include "base/descriptor_store.h"
#include "server/config/config.h"
#include "storage/store.h"

namespace sluice::server {

/// The parts of the node that write forwarding uses in either role. They outlive the role.
struct ForwardingParts {
  const Config& config;
  const std::string& hostname;
  DescriptorStore* descriptors;  ///< nullptr without hot restart
  storage::Store& store;
};

}  // namespace sluice::server
