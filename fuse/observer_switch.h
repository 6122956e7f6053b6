// Lets a role change replace the mount's observer while requests are being served.
#pragma once

#include <array>
#include <atomic>
#include <utility>

#include "base/clock.h"
#include "base/mutex.h"
#include "fuse/observer.h"

namespace sluice::fuse {

/// Thread-safe. Each request uses one observer throughout, so both are briefly in use during an exchange.
class ObserverSwitch {
 public:
  explicit ObserverSwitch(Observer& first) { sides_[0].observer = &first; }

  /// Pins the current observer for one request. exchange() waits for its destruction.
  class Use {
   public:
    explicit Use(ObserverSwitch& owner);
    Use(Use&& other) noexcept
        : owner_(std::exchange(other.owner_, nullptr)),
          generation_(other.generation_),
          observer_(other.observer_) {}
    Use& operator=(Use&&) = delete;
    ~Use() {
      if (owner_ != nullptr) owner_->leave(generation_ % 2);
    }
    Observer& operator*() const { return *observer_; }
    Observer* operator->() const { return observer_; }
    unsigned generation() const { return generation_; }

   private:
    ObserverSwitch* owner_;
    unsigned generation_ = 0;
    Observer* observer_ = nullptr;
  };

  /// Directs new requests to `next` and returns once the old observer is unused and may be destroyed. Calls
  /// must not overlap or come from a thread that serves requests.
  void exchange(Observer& next) EXCLUDES(mutex_);
  /// Waits until all requests in progress have finished or the deadline passes.
  void drain(MonotonicTime deadline) EXCLUDES(mutex_);
  /// The current observer's generation. Starts at 2 and increases with every exchange or drain.
  unsigned generation() const { return generation_.load(); }

 private:
  struct Side {
    std::atomic<Observer*> observer{nullptr};
    std::atomic<unsigned> users{0};
  };
  void leave(unsigned side) EXCLUDES(mutex_);
  bool await_unused(unsigned side, MonotonicTime deadline) EXCLUDES(mutex_);

  std::array<Side, 2> sides_;
  std::atomic<unsigned> generation_{2};  ///< the current side is generation_ % 2
  Mutex mutex_{"ObserverSwitch"};
  CondVar unused_;
};

}  // namespace sluice::fuse
