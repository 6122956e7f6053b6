// A lease in a document that is changed by compare-and-swap.
//
// The store knows no time, and the clocks of the nodes do not agree. So whoever wants the lease watches its
// document: a holder writes it again and again, and when it has stood still for its TTL, on the watcher's own
// monotonic clock, the holder is gone or has stopped acting as the primary (I6):
//
//   holder    starts to write v ──► v is written                         stops: start + TTL - margin
//   watcher                             reads v (never before it was written) ──────── TTL ────────► takes
//   it, if it is still v
//
// The epoch stays in the document, which is therefore never deleted.
#pragma once

#include <memory>

#include "base/clock.h"
#include "cluster/lease/document_store.h"
#include "cluster/lease/lease.h"

namespace sluice::cluster {

struct DocumentLeaserOptions {
  Duration ttl = std::chrono::seconds(10);
  /// How much earlier the holder stops: for clocks that do not run equally fast, and for stopping itself.
  Duration margin = std::chrono::seconds(1);
  /// How often to look where the store cannot tell of changes, or just did not.
  Duration poll_interval = std::chrono::seconds(1);
  Clock* clock = &system_clock();
};

/// `parting`: a second way to the same documents. A node that stops cancels what it waits for, and then gives
/// its lease up. Errc::invalid_argument: durations that do not go together.
Result<std::unique_ptr<Leaser>> make_document_leaser(std::unique_ptr<DocumentStore> store,
                                                     std::unique_ptr<DocumentStore> parting,
                                                     DocumentLeaserOptions options);

}  // namespace sluice::cluster
