// How -wal and -shm files are served (decision 0006).
#pragma once

namespace sluice::fuse {

enum class IoPath {
  native,     ///< FUSE passthrough: reads, writes and mappings reach the backing files directly
  plain,      ///< ordinary FUSE files in the mount's page cache
  automatic,  ///< native if the kernel and privileges allow it, otherwise plain
};

}  // namespace sluice::fuse
