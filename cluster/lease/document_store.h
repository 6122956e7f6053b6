// What a lease store must be able to do when all it has is documents that are changed by compare-and-swap (a
// Kubernetes object, an object in S3). DocumentLeaser makes a lease of it.
#pragma once

#include <functional>
#include <string>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/ids.h"

namespace sluice::cluster {

/// A cluster has two documents.
enum class DocumentName { lease, record };

/// `version` is the store's own word for "as it was then" and differs for every text written; empty: there is
/// no document.
struct Document {
  std::string text;
  std::string version;
};

/// The lease in the terms of people, for a store that can show it to them. Nothing is decided by it.
struct LeaseView {
  std::string holder;  ///< empty: nobody
  Epoch epoch;
  Duration ttl{};
  bool begins = false;  ///< a new holder, not a renewal
};

/// Thread-safe. Every call returns by its deadline, and soon after cancel().
class DocumentStore {
 public:
  virtual ~DocumentStore() = default;
  virtual std::string type() const = 0;
  /// Called until it succeeds once, before the first write. Errc::unsupported: the store cannot compare and
  /// swap.
  virtual Result<void> check(MonotonicTime) { return {}; }
  virtual Result<Document> read(DocumentName name, MonotonicTime deadline) = 0;
  /// Writes `document.text` if the document still has `document.version`, and returns the new version.
  /// Errc::busy: it has not. Errc::unavailable, Errc::deadline: unknown; it may be written now, later or
  /// never. Anything else: refused. `view`: of the lease.
  virtual Result<std::string> write(DocumentName name, const Document& document, const LeaseView* view,
                                    MonotonicTime deadline) = 0;
  /// Gives the lease's document as it is and then whenever it changes, until `seen` returns false or the
  /// deadline passes. May end earlier, and may miss changes. Errc::unsupported: it has to be read now and
  /// then instead.
  virtual Result<void> watch(const std::function<bool(const Document&)>& seen, MonotonicTime deadline) = 0;
  /// Ends every call under way and every later one with Errc::cancelled.
  virtual void cancel() = 0;
};

}  // namespace sluice::cluster
