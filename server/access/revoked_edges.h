#pragma once

#include <set>

#include "base/scheduler.h"
#include "fuse/capture/capture.h"
#include "net/tls/tls_context.h"
#include "storage/store.h"

namespace sluice::server {

/// The host names that `sluice cluster revoke` has locked out. The manifest carries them, so every node
/// learns them with the data, and a restored cluster still knows them. Thread-safe.
class RevokedEdges {
 public:
  /// `on_change` runs on another thread whenever the names have changed. The store lasts until stop().
  void start(const storage::Store& store, std::function<void()> on_change);
  void stop() { scheduler_.join(); }
  /// Does not block.
  void manifest_changed() { scheduler_.schedule("", monotonic_now()); }

  /// True if the certificate is valid for one of the names. Does not block.
  bool includes(const net::Certificate& certificate) const EXCLUDES(mutex_);
  /// On the primary, adds or removes a name. Blocks like a commit.
  Result<void> change(fuse::Capture& capture, const std::string& host, bool is_revoked)
      EXCLUDES(change_mutex_, mutex_);

 private:
  std::set<std::string> recorded() const;
  void refresh() EXCLUDES(mutex_);

  std::atomic<const storage::Store*> store_{nullptr};
  std::function<void()> on_change_;
  Mutex change_mutex_{"RevokedEdges.change"};
  mutable Mutex mutex_{"RevokedEdges"};
  std::set<std::string> hosts_ GUARDED_BY(mutex_);
  Scheduler scheduler_{"revoked-edges", 1, [this](const std::string&) { refresh(); }};
};

}  // namespace sluice::server
