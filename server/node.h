// A running node: the only place that knows everything. Opens the data directory, takes the role the lease
// gives, puts mount, capture or apply, replication and HTTP together, and takes them apart again in the right
// order.
#pragma once

#include <memory>
#include <string>

#include "base/descriptor_store.h"
#include "base/errors.h"
#include "cluster/election/node_role.h"
#include "server/config/config.h"
#include "server/process/connection_watch.h"
#include "server/status/status.h"

namespace sluice::server {

/// Thread-safe but for stop().
class Node {
 public:
  /// Returns when the node serves: mounted, recovered, listening. `token`: content of the token file, or
  /// empty. On an error everything is taken apart again. `descriptors`: what outlives this process; if the
  /// process before left its mount there this node takes it over, clients and all. nullptr: nothing outlives
  /// it.
  static Result<std::unique_ptr<Node>> start(const Config& config, std::string token,
                                             DescriptorStore* descriptors = nullptr);
  virtual ~Node() = default;

  virtual NodeStatus status() const = 0;
  /// Without databases and what grows with them: cheap.
  virtual NodeStatus summary() const = 0;
  virtual std::uint16_t http_port() const = 0;
  /// Becomes readable when the mount ended by itself (somebody unmounted it): the node must stop.
  virtual int ended_fd() const = 0;
  /// See fuse::Mount::beat.
  virtual void beat() = 0;
  /// See fuse::Mount::hot_restart_state.
  virtual int hot_restart_state() const = 0;
  /// Sees to it that another process watches this one (ConnectionWatch::keep_up). Done by start(), and now
  /// and then by who runs the node: somebody may have killed the other. Main thread.
  virtual void watch_connection(const Successor& successor) = 0;
  /// How the election changes the node's role (docs/decisions/0009-epochs.md). As long as the node runs.
  virtual cluster::NodeRole& role() = 0;
  /// Stops serving, unmounts, captures or applies what is pending, closes. Idempotent; the first error is
  /// returned, later steps are done all the same.
  virtual Result<void> stop() = 0;
};

}  // namespace sluice::server
