// Files unlinked while open. Descriptors do not survive a hot restart, so each file keeps the name
// DATA/unlinked/<node id in hexadecimal> until its last close.
#pragma once

#include <string>
#include <vector>

#include "base/errors.h"
#include "base/fd.h"
#include "fuse/files/backing_tree.h"
#include "fuse/files/inode_table.h"

namespace sluice::fuse::restart {

/// Thread-safe. Errors are errno values.
class HiddenFiles {
 public:
  /// `directory` must be on the backing tree's file system. It is created if missing.
  static Result<HiddenFiles> open(const std::string& directory);

  /// Replaces unlink(): moves `path` to the hidden name of `node`.
  int hide(const BackingTree& tree, const std::string& path, InodeId node) const;
  /// Links `path` to the hidden name of `node`, replacing any existing link. Call before a rename over
  /// `path`.
  int link_hidden(const BackingTree& tree, const std::string& path, InodeId node) const;
  int open_file(InodeId node, int flags, UniqueFd& out) const;
  void remove(InodeId node) const;
  Result<std::vector<InodeId>> list() const;

 private:
  explicit HiddenFiles(UniqueFd directory) : directory_(std::move(directory)) {}
  UniqueFd directory_;
};

}  // namespace sluice::fuse::restart
