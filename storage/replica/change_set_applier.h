#pragma once

#include <vector>

#include "storage/replica/checkpointer.h"
#include "storage/replica/divergence_tracker.h"
#include "storage/replica/incoming.h"

namespace sluice::storage {

/// Buffers, verifies and logs one incoming change set at a time, and appends it to the WAL. Not thread-safe.
class ChangeSetApplier {
 public:
  ChangeSetApplier(ReplicaFiles& files, Checkpointer& checkpointer, DivergenceTracker& divergence);

  Incoming& incoming() { return incoming_; }
  /// Checks that a change set with this header may follow the logged position (I4).
  Result<void> check_head(const ChangeSetHeader& head);
  /// Decodes, verifies, logs and publishes the change set as one WAL transaction.
  Result<void> append_to_wal();

  /// For callers that place the pages themselves. `visit` sees each page before the image is verified.
  Result<void> decode(ltx::PageVisitor visit);
  /// Follows decode(). On success, calls `on_logged` before it releases the commit lock.
  Result<void> verify_and_log(FunctionRef<void()> on_logged);

  /// Discards the change set. Keeps small buffers for the next one.
  void finish();
  void free_buffers();

 private:
  Result<void> add_page_one();
  Result<void> log_incoming() REQUIRES(database_.commit_mutex());

  ReplicaFiles& files_;
  Checkpointer& checkpointer_;
  DivergenceTracker& divergence_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  ReplicaHealth& health_ = files_.health();
  const std::string& name_ = database_.name();
  Incoming incoming_;
  std::vector<Database::PageSum> sums_;  ///< of the decoded pages
  Bytes scratch_;
};

}  // namespace sluice::storage
