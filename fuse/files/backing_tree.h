// The mount's system calls on the backing directory, all relative to one descriptor. Paths are relative to
// the mount, and "" is the root. Functions return 0 or an errno, which is passed on to the kernel.
#pragma once

#include <sys/stat.h>

#include <cstdint>
#include <string>
#include <vector>

#include "base/bytes.h"
#include "base/confined.h"
#include "base/errors.h"
#include "base/fd.h"

namespace sluice::fuse {

struct DirectoryEntry {
  std::string name;
  ino_t ino = 0;
  unsigned char type = 0;  ///< DT_…
  std::int64_t next = 0;   ///< directory offset of the following entry
};

/// Thread-safe.
class BackingTree {
 public:
  /// `directory` must be canonical.
  static Result<BackingTree> open(const std::string& directory);

  int fd() const { return root_.get(); }
  confined::Path locate(const std::string& path) const { return {root_.get(), path}; }
  const std::string& directory() const { return directory_; }

  int stat(const std::string& path, struct stat& st) const;
  // These four are false if stat() fails.
  bool exists(const std::string& path) const;
  bool is_regular(const std::string& path) const;
  bool has_bytes(const std::string& path) const;
  bool has_inode(const std::string& path, ino_t inode) const;
  /// See confined::open().
  int open_file(const std::string& path, int flags, mode_t mode, UniqueFd& out) const;
  int unlink(const std::string& path) const;
  int rename(const std::string& path, const std::string& new_path, unsigned flags) const;
  int chmod(const std::string& path, mode_t mode) const;
  int chown(const std::string& path, uid_t uid, gid_t gid) const;
  /// Reads one batch of entries from offset `from` (0 or an entry's `next`). `out` is empty at the end.
  int list(const std::string& path, std::int64_t from, std::vector<DirectoryEntry>& out) const;

 private:
  BackingTree(UniqueFd root, std::string directory)
      : root_(std::move(root)), directory_(std::move(directory)) {}

  UniqueFd root_;
  std::string directory_;
};

}  // namespace sluice::fuse
