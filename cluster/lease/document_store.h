// A store of documents with compare-and-swap, such as Consul, Kubernetes or S3. DocumentLeaser builds a lease
// on it.
#pragma once

#include <functional>
#include <string>

#include "base/clock.h"
#include "base/errors.h"
#include "storage/types/ids.h"

namespace sluice::cluster {

/// A cluster has two documents.
enum class DocumentName { lease, record };

/// `version` is an opaque token that differs for every text written; it is empty if no document exists.
struct Document {
  std::string text;
  std::string version;
};

/// A summary that the store can display to operators. It affects no decision.
struct LeaseView {
  std::string holder;  ///< empty if the lease is free
  Epoch epoch;
  Duration ttl{};
  bool begins = false;  ///< a new holder, not a renewal
};

/// Thread-safe. Every call returns by its deadline, and soon after cancel().
class DocumentStore {
 public:
  virtual ~DocumentStore() = default;
  /// Called before writes until it succeeds once. Errc::unsupported: the store lacks compare-and-swap.
  virtual Result<void> check(MonotonicTime) { return {}; }
  virtual Result<Document> read(DocumentName name, MonotonicTime deadline) = 0;
  /// Writes `document.text` if the stored version is `document.version`, and returns the new version. `view`
  /// is set for the lease only. Errc::busy: the versions differ. Errc::unavailable, Errc::deadline: the write
  /// may take effect now, later or never. Other errors: the store rejected the write.
  virtual Result<std::string> write(DocumentName name, const Document& document, const LeaseView* view,
                                    MonotonicTime deadline) = 0;
  /// Passes the lease document to `seen`, at once and on each change, until `seen` returns false or the
  /// deadline passes. May end early or miss changes. Errc::unsupported: the caller must poll.
  virtual Result<void> watch(const std::function<bool(const Document&)>& /*seen*/, MonotonicTime) {
    return make_error(Errc::unsupported, "the store has no watches");
  }
  /// Fails all current and future calls with Errc::cancelled.
  virtual void cancel() = 0;
};

}  // namespace sluice::cluster
