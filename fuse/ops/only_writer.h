#pragma once

#include <atomic>

#include "base/fd.h"
#include "base/mutex.h"
#include "fuse/session/request.h"

namespace sluice::fuse {

/// Lets one process, such as `sluice undo`, keep all other clients from beginning a change. The node and its
/// helper processes may still write, and so may a client with a file that is open already. It lasts until
/// that process ends it or exits, or until the node restarts. Thread-safe.
class OnlyWriter {
 public:
  /// See MountOptions::keeps_clients_out.
  explicit OnlyWriter(const std::atomic<bool>* keeps_clients_out) : keeps_clients_out_(keeps_clients_out) {}

  /// Makes the sender of `request` the only writer, or ends that. Returns 0, EPERM unless the sender is root
  /// or the node's user, EBUSY if there is another only writer, or ESRCH if /proc does not show the sender.
  int set(const Request& request, bool is_only_writer) EXCLUDES(mutex_);
  bool keeps_clients_out() const { return keeps_clients_out_ != nullptr && *keeps_clients_out_; }
  /// The errno with which `request`, a change or else an open for reading, must fail; usually 0. Costs
  /// nothing while there is no only writer.
  int refusal(const Request& request, bool is_change) EXCLUDES(mutex_);

 private:
  void forget_exited() REQUIRES(mutex_);

  const std::atomic<bool>* const keeps_clients_out_;
  Mutex mutex_{"OnlyWriter"};
  std::atomic<pid_t> process_{0};  ///< changed under the mutex
  UniqueFd pidfd_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
