// A directory in which only the node looks up files, so that its opens need no lock that a client can hold.
//
// The kernel locks a directory while it waits for a forwarded change of a name, and the change waits for
// replication. A lookup in that directory would be a deadlock:
//
//   a client's RENAME                   replication
//   locks the directory
//   waits until the rename has arrived  opens the file of an earlier rename or creation
//
// A lookup in this directory instead returns the node of the path in the caller's OwnThreads::Scope. The
// directory has no state and is not listed. The kernel caches its entry, but none of the entries in it.
#pragma once

#include "fuse/ops/name_resolver.h"

namespace sluice::fuse {

/// Thread-safe.
class OwnDirectory {
 public:
  static constexpr std::string_view kName = ".sluice-own";
  /// HistoryOps::owns() it too, and so refuses all other requests.
  static constexpr InodeId kNode{UINT64_MAX - 1};

  OwnDirectory(const OperationParts& parts, NameResolver& names) : p_(parts), names_(names) {}

  /// Returns false, without answering, if the lookup concerns another file.
  bool lookup(Request& request, InodeId parent, std::string_view name);
  static void getattr(Request& request);

 private:
  int find(std::string_view path, EntryReply& reply);

  const OperationParts& p_;
  NameResolver& names_;
};

}  // namespace sluice::fuse
