// The extended attributes of ordinary files and directories (storage/tree/manifest/extended_attributes.h).
// The kernel has checked the caller's rights.
#pragma once

#include "fuse/ops/ops_base.h"

namespace sluice::fuse {

/// Thread-safe. A `size` of 0 asks for the size of the answer.
class AttributeOps : OpsBase {
 public:
  explicit AttributeOps(const OpsBase& base) : OpsBase(base) {}

  void get(Request request, InodeId id, const std::string& name, std::size_t size);
  void list(Request request, InodeId id, std::size_t size);
  /// Without a value, it removes the attribute.
  void set(Request request, InodeId id, const std::string& name, const std::optional<std::string>& value,
           int flags);

 private:
  /// Returns 0 or an errno; EOPNOTSUPP for a kind of file without attributes.
  int open(InodeId id, UniqueFd& fd);
};

}  // namespace sluice::fuse
