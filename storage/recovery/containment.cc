#include "storage/recovery/containment.h"

#include <cerrno>

#include "base/log.h"
#include "storage/tree/placement.h"

namespace sluice::storage {

bool affects_whole_node(const Error& error) {
  const int err = error.sys_errno;
  return error.code == Errc::no_space || error.code == Errc::cancelled ||
         (error.code == Errc::io && err == 0) || err == EIO || err == EROFS || err == EMFILE ||
         err == ENFILE || err == ENOMEM || err == ENOTCONN;
}

Result<void> quarantine_on_failure(Store& store, const std::string& name, const Result<void>& outcome) {
  if (outcome.has_value() || affects_whole_node(outcome.error())) return outcome;
  const auto moved = Placement{store}.quarantine(name, "unfit");
  if (moved.has_error()) return with_context(outcome.error().message, moved.error());
  LOG_ERROR("{}: {}; {}a snapshot is needed", name, outcome.error().message,
            moved->empty() ? "" : "moved to " + *moved + ", ");
  return {};
}

}  // namespace sluice::storage
