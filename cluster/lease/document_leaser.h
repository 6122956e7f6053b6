// Implements a lease on a document that is changed by compare-and-swap.
//
// The store has no clock, and the nodes' clocks differ. The holder therefore rewrites the document regularly.
// If a watcher sees no change for one TTL on its own monotonic clock, the holder has stopped writes (I6):
//
//   holder    starts writing v ──► v is stored           stops at start + TTL - margin
//   watcher                        reads v ───────────── TTL ───────────────► acquires if still v
//
// The document also stores the epoch, so it is never deleted.
#pragma once

#include <memory>

#include "base/clock.h"
#include "base/function_ref.h"
#include "cluster/lease/document_store.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct DocumentLeaserOptions {
  /// Time from the last renewal until a failed primary is replaced. The primary renews every TTL / 3.
  Duration ttl = std::chrono::seconds(10);
  /// The holder stops this long before the TTL, to allow for clock drift and stopping writes.
  Duration margin = std::chrono::seconds(1);
  /// Applies if the store has no watch, or a watch ends early.
  Duration poll_interval = std::chrono::seconds(1);
  /// The lease never expires. Its holder only reads the document, to see whether it has been taken over.
  bool is_permanent = false;
  /// Another node's lease does not age while this node cannot read the store. The holder may have the only
  /// copy of some changes, and so gets time to renew after an outage that has affected both.
  bool outage_extends_lease = false;
  Clock* clock = &system_clock();
};

/// Calls `connect` twice, because a second client releases the lease after cancel() has ended the first.
/// Errors: those of `connect`, and Errc::invalid_argument if the durations are inconsistent.
Result<std::unique_ptr<Leaser>> make_document_leaser(
    FunctionRef<Result<std::unique_ptr<DocumentStore>>()> connect, DocumentLeaserOptions options);

}  // namespace sluice::cluster
