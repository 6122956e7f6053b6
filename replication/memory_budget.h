#pragma once

#include <atomic>
#include <cstddef>
#include <memory>

#include "base/check.h"

namespace sluice::replication {

/// Counts the memory that peers make this node hold. A limit on each queue is not enough, because a peer
/// chooses the number of databases and connections, and so of queues. Thread-safe.
class MemoryBudget {
 public:
  /// Counts its bytes until its last copy is destroyed. It may outlive the budget.
  using Charge = std::shared_ptr<void>;

  explicit MemoryBudget(std::size_t limit_bytes) : limit_bytes_(limit_bytes) {}

  /// While this holds, the caller must stop reading from the peer, or refuse its requests.
  bool is_exhausted() const { return *used_bytes_ >= limit_bytes_; }
  Charge charge(std::size_t bytes) {
    *used_bytes_ += bytes;
    return {nullptr, [used = used_bytes_, bytes](void*) { CHECK(used->fetch_sub(bytes) >= bytes); }};
  }

 private:
  const std::size_t limit_bytes_;
  const std::shared_ptr<std::atomic<std::size_t>> used_bytes_ = std::make_shared<std::atomic<std::size_t>>();
};

}  // namespace sluice::replication
