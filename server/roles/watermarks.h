#pragma once

#include <memory>

#include "base/mutex.h"
#include "base/scheduler.h"
#include "server/roles/primary_role.h"

namespace sluice::server {

/// Issues watermarks on the primary, and knows the one that a replica has reached (decision 0022). The proxy
/// and the API's barrier share them. Thread-safe.
class Watermarks {
 public:
  explicit Watermarks(const Config& config);

  /// Call whenever the role changes. `primary` is nullptr on a replica.
  void set_primary(std::shared_ptr<PrimaryRole> primary) EXCLUDES(mutex_);
  /// Returns a watermark that covers every change by this node's clients so far. A primary sends it to its
  /// replicas in the background.
  Watermark issue() EXCLUDES(mutex_);
  /// The last one that this node has issued or reached.
  Watermark latest() const EXCLUDES(mutex_);
  /// This node, a replica, has reached `watermark`.
  void reached(Watermark watermark) EXCLUDES(mutex_);
  /// `watermark` covers a commit that this node, a replica, has sent to the primary.
  void note_forwarded_commit(Watermark watermark) EXCLUDES(mutex_);
  /// Call before the mount stops. Idempotent.
  void stop() { publisher_.join(); }

 private:
  void publish() EXCLUDES(mutex_);

  const Duration publish_interval_;
  mutable Mutex mutex_{"Watermarks"};
  std::shared_ptr<PrimaryRole> primary_ GUARDED_BY(mutex_);
  Watermark latest_ GUARDED_BY(mutex_);
  Watermark forwarded_ GUARDED_BY(mutex_);  ///< covers the commits that this node has forwarded
  Epoch last_primary_epoch_ GUARDED_BY(mutex_);
  MonotonicTime next_publication_ GUARDED_BY(mutex_){};
  Scheduler publisher_{"watermark", 1, [this](const std::string&) { publish(); }};
};

}  // namespace sluice::server
