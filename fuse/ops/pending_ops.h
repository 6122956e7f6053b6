#pragma once

#include <initializer_list>
#include <utility>

#include "fuse/ops/dispatcher.h"
#include "fuse/ops/parts.h"

namespace sluice::fuse {

/// Shows the databases of a PendingSource as regular files. A request that needs more than their attributes
/// waits for the download, and then gets ESTALE, so that the kernel repeats it with the real file. A request
/// that creates, renames or removes a name keeps its directory locked meanwhile. Thread-safe.
class PendingOps {
 public:
  PendingOps(const OperationParts& parts, Dispatcher& dispatcher) : p_(parts), dispatcher_(dispatcher) {}

  /// True for the inode of a pending database. Ask before HistoryOps::owns(), which also accepts it.
  static bool owns(InodeId node) { return node.value() >> 30 == kOwnedBits >> 30; }

  /// Returns false, and leaves `request` alone, unless the name is pending.
  bool lookup(Request& request, InodeId parent, std::string_view name);
  void getattr(Request request, InodeId node);
  void await_node(Request request, InodeId node);
  /// Returns false, and leaves `request` alone, unless one of the names is or contains a pending database, or
  /// is the name of its side file.
  bool await_names(Request& request, std::initializer_list<std::pair<InodeId, std::string_view>> names);

 private:
  static constexpr std::uint64_t kOwnedBits = std::uint64_t{3} << 30;

  std::optional<PendingSource::Database> find(InodeId node) const;
  std::optional<struct stat> attributes(const PendingSource::Database& database) const;
  void fetch(Request request, std::vector<std::string> paths);

  const OperationParts& p_;
  Dispatcher& dispatcher_;
  ThreadPool pool_{"pending", 256};
};

}  // namespace sluice::fuse
