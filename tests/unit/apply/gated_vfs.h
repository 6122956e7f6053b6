// SQLite connections whose writes to a -wal are asked about first, as the mount does it for databases that
// are lent.
#pragma once

#include <functional>

#include "base/bytes.h"

namespace sluice::storage::apply_test {

/// Name of the VFS; registered by the first GatedWal.
inline constexpr const char* kGatedVfs = "gated-wal";

/// While it lives: `before` is called before each write to any -wal of the VFS. False: the write fails and is
/// not made.
class GatedWal {
 public:
  explicit GatedWal(std::function<bool(std::uint64_t offset, ByteView data)> before);
  ~GatedWal();
  GatedWal(const GatedWal&) = delete;
  GatedWal& operator=(const GatedWal&) = delete;
};

}  // namespace sluice::storage::apply_test
