// The extended attributes of ordinary files and directories (storage/tree/manifest/extended_attributes.h).
// The kernel has checked the caller's rights.
#pragma once

#include "fuse/ops/dispatcher.h"
#include "fuse/ops/open_nodes.h"
#include "fuse/ops/stale_retries.h"

namespace sluice::fuse {

/// Thread-safe. A `size` of 0 asks for the size of the answer.
class AttributeOps {
 public:
  AttributeOps(const OperationParts& parts, Dispatcher& dispatcher, NameResolver& names,
               OpenNodes& open_nodes, StaleRetries& retries)
      : p_(parts), dispatcher_(dispatcher), names_(names), open_nodes_(open_nodes), retries_(retries) {}

  void get(Request request, InodeId id, const std::string& name, std::size_t size);
  void list(Request request, InodeId id, std::size_t size);
  /// Without a value, it removes the attribute.
  void set(Request request, InodeId id, const std::string& name, const std::optional<std::string>& value,
           int flags);

 private:
  /// Returns 0 or an errno; EOPNOTSUPP for a kind of file without attributes.
  int open(InodeId id, UniqueFd& fd);

  const OperationParts& p_;
  Dispatcher& dispatcher_;
  NameResolver& names_;
  OpenNodes& open_nodes_;
  StaleRetries& retries_;
};

}  // namespace sluice::fuse
