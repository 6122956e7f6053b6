#pragma once

#include <string>

#include "base/errors.h"
#include "base/fd.h"

namespace sluice::fuse {

/// The directory that a mount covers. While nothing is mounted, an application must not create a database
/// there: its commits would be neither replicated nor visible after the next start.
class CoveredDirectory {
 public:
  /// Call it before mounting. `path` is absolute and has no symbolic links.
  static Result<CoveredDirectory> open(const std::string& path);

  /// Calls mount_fuse(). Restores the owner's write permission meanwhile, because fusermount3 requires it.
  Result<UniqueFd> mount(bool allow_other, const std::string& source) const;
  /// Removes all write permissions, which stops every user but root. `immutable` stops root too, but the
  /// directory then cannot be deleted. Both outlast the mount and a reboot.
  Result<void> protect(bool immutable) const;

 private:
  CoveredDirectory(UniqueFd directory, std::string path)
      : directory_(std::move(directory)), path_(std::move(path)) {}

  UniqueFd directory_;
  std::string path_;
};

}  // namespace sluice::fuse
