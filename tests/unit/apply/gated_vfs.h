// A SQLite VFS that intercepts WAL writes, as the mount does during write forwarding.
#pragma once

#include <functional>

#include "base/bytes.h"

namespace sluice::storage::apply_test {

/// Name of the VFS; registered by the first GatedWal.
inline constexpr const char* kGatedVfs = "gated-wal";

/// While this object exists, the VFS calls `before` ahead of each WAL write. A false result fails the write.
class GatedWal {
 public:
  explicit GatedWal(std::function<bool(std::uint64_t offset, ByteView data)> before);
  ~GatedWal();
  GatedWal(const GatedWal&) = delete;
  GatedWal& operator=(const GatedWal&) = delete;
};

}  // namespace sluice::storage::apply_test
