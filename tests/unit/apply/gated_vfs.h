// A SQLite VFS that intercepts WAL writes, as the mount does during write forwarding.
#pragma once

#include <functional>

#include "base/bytes.h"

namespace sluice::storage::apply_test {

/// Name of the VFS; registered by the first QuorumWal.
inline constexpr const char* kGatedVfs = "gated-wal";

/// While this object exists, the VFS calls `before` ahead of each WAL write. A false result fails the write.
class QuorumWal {
 public:
  explicit QuorumWal(std::function<bool(std::uint64_t offset, ByteView data)> before);
  ~QuorumWal();
  QuorumWal(const QuorumWal&) = delete;
  QuorumWal& operator=(const QuorumWal&) = delete;
};

}  // namespace sluice::storage::apply_test
