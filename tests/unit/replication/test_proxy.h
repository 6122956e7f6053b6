// A TCP proxy between a replica and its primary that drops, corrupts or stalls connections.
#pragma once

#include <atomic>
#include <list>
#include <memory>
#include <thread>

#include "tests/unit/replication/test_primary.h"

namespace sluice::replication::testing {

class TestProxy {
 public:
  explicit TestProxy(std::uint16_t target);
  ~TestProxy();
  std::string url() const { return listener_->url(); }

  /// Drops each later connection after `bytes` bytes from the primary. Zero disables the fault.
  void cut_after(std::uint64_t bytes) { cut_after_ = bytes; }
  /// Flips the byte at `offset` of the next connection's data from the primary, once. Zero disables the
  /// fault.
  void flip_at(std::uint64_t offset) { flip_at_ = offset; }
  /// Stops forwarding while `frozen` is set. Connections stay open.
  void freeze(bool frozen) { frozen_ = frozen; }
  /// Cuts all connections now.
  void cut();
  std::uint64_t connections() const { return connections_; }
  bool flipped() const { return flipped_; }
  bool take_flipped() { return flipped_.exchange(false); }

 private:
  struct Link {
    UniqueFd replica;
    UniqueFd primary;
    std::thread thread;
  };
  void pump(Link& link);
  bool forward(int from, int to, bool downstream, std::uint64_t& done);

  const std::uint16_t target_;
  std::atomic<std::uint64_t> cut_after_{0};
  std::atomic<std::uint64_t> flip_at_{0};
  std::atomic<bool> flipped_{false};
  std::atomic<bool> frozen_{false};
  std::atomic<bool> stopping_{false};
  std::atomic<std::uint64_t> connections_{0};
  Mutex mutex_;
  std::list<Link> links_ GUARDED_BY(mutex_);
  std::unique_ptr<Listener> listener_;
};

}  // namespace sluice::replication::testing
