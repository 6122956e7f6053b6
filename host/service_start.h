// The drop-in that ties a service to its instance, and the checks before each of its starts.
#pragma once

#include <string>

#include "base/errors.h"

namespace sluice::host {

/// The main function of sluice-start@.service. Lets `service` start if it has a permit, and records the
/// application's version before that.
Result<void> check_service_start(const std::string& service);

/// Writes every drop-in of a protected service as this version would. The package does that when it is
/// installed, and then reloads systemd. No service has to stop.
Result<void> renew_drop_ins();

}  // namespace sluice::host
