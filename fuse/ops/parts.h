#pragma once

#include "base/thread_pool.h"
#include "fuse/files/backing_tree.h"
#include "fuse/files/hidden_files.h"
#include "fuse/files/inode_table.h"
#include "fuse/files/open_files.h"
#include "fuse/files/virtual_file.h"
#include "fuse/history_source.h"
#include "fuse/io_path.h"
#include "fuse/observer_switch.h"
#include "fuse/pending_source.h"
#include "fuse/session/entry_invalidator.h"
#include "fuse/session/invalidator.h"
#include "fuse/session/own_threads.h"
#include "fuse/session/request.h"
#include "storage/store.h"

namespace sluice::fuse {

/// The parts of the mount that the file operations use. They outlive the operations.
struct OperationParts {
  const BackingTree& tree;
  InodeTable& nodes;
  OpenFiles& handles;
  ObserverSwitch& observers;
  VirtualFiles& virtual_files;
  ThreadPool& pool;
  OwnThreads& own_threads;
  Invalidator& invalidator;
  EntryInvalidator& entries;
  /// These two are nullptr without hot restart.
  restart::State* state = nullptr;
  const restart::HiddenFiles* hidden = nullptr;
  bool direct_wal = false;                               ///< see MountOptions
  HistorySource* history = nullptr;                      ///< see MountOptions
  bool serves_locks = false;                             ///< see MountOptions
  Duration write_wait{};                                 ///< see MountOptions
  storage::Store* store = nullptr;                       ///< see MountOptions
  PendingSource* pending = nullptr;                      ///< see MountOptions
  const std::atomic<bool>* keeps_clients_out = nullptr;  ///< see MountOptions

  storage::BackingGuard* guard() const { return store != nullptr ? &store->guard() : nullptr; }
  bool is_replica() const { return ObserverSwitch::Use(observers)->tree().access() == TreeAccess::read_only; }
};

}  // namespace sluice::fuse
