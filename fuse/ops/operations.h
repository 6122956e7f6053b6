// The file system: one function per FUSE request. It runs on FUSE workers, and on a pool for parked requests.
//
// docs/internals/locks.md has the rules for its mutexes.
#pragma once

#include "fuse/ops/file_ops.h"
#include "fuse/ops/forwarded_ops.h"
#include "fuse/ops/history_ops.h"
#include "fuse/ops/lock_ops.h"
#include "fuse/ops/namespace_ops.h"
#include "fuse/ops/only_writer.h"
#include "fuse/ops/own_directory.h"
#include "fuse/ops/pending_ops.h"

namespace sluice::fuse {

/// Owns and connects the components. Each of them is thread-safe.
struct Operations {
  explicit Operations(const OperationParts& mount) : parts(mount) {}

  const OperationParts parts;
  Dispatcher dispatcher{parts.observers, parts.pool};
  ConnectionFence fence{parts};
  InUseGuard in_use{parts, dispatcher, fence};
  NameResolver resolver{parts, fence};
  OpenNodes open_nodes{parts, resolver};
  WaitingWrites waiting_writes{parts.write_wait};
  StaleRetries retries{open_nodes};
  FilePublisher publisher{parts, dispatcher, open_nodes, waiting_writes};
  const OpsBase base{parts, dispatcher, resolver, open_nodes, retries, publisher, in_use};
  NamespaceOps names{base};
  FileOps files{base};
  AttributeOps attributes{base};
  LockOps locks{parts, dispatcher, fence, open_nodes, files, waiting_writes};
  ForwardedOps forwarded{base, names, files, attributes, waiting_writes};
  OnlyWriter only_writer{parts.keeps_clients_out};
  OwnDirectory own_directory{parts, resolver};
  HistoryOps history{parts.history, parts.tree, dispatcher};
  PendingOps pending{parts, dispatcher};
};

}  // namespace sluice::fuse
