#pragma once

#include <cerrno>

#include "base/errors.h"
#include "base/log.h"

namespace sluice::fuse {

/// Turns a verdict of storage/tree/name_limits.h into 0 or an errno. Logs the cause, which no errno can tell.
inline int refusal_of_name(const Result<void>& verdict) {
  if (verdict.has_value()) return 0;
  LOG_WARN("refused {}", verdict.error().message);
  if (verdict.error().code == Errc::no_space) return ENOSPC;
  if (verdict.error().code == Errc::exists) return EPERM;
  return verdict.error().code == Errc::too_large ? ENAMETOOLONG : EILSEQ;
}

}  // namespace sluice::fuse
