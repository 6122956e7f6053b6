#pragma once

#include <boost/asio/steady_timer.hpp>
#include <memory>

#include "base/clock.h"
#include "net/socket/socket.h"

namespace sluice::net {

/// Closes a socket when a time limit passes. Moving the limit to a later time costs no system call, so each
/// operation can set its own. For the socket's thread only; the socket must outlive it.
class Deadline {
 public:
  explicit Deadline(Socket& socket) : socket_(socket), timer_(socket.get_executor()) {}

  void set(Duration timeout) {
    limit_ = deadline_in(timeout);
    if (limit_ < wakes_at_) arm();
  }
  void clear() { limit_ = MonotonicTime::max(); }
  /// True if this deadline has closed the socket.
  bool expired() const { return expired_; }

 private:
  void arm();

  Socket& socket_;
  asio::steady_timer timer_;
  MonotonicTime limit_ = MonotonicTime::max();
  MonotonicTime wakes_at_ = MonotonicTime::max();
  bool expired_ = false;
  /// The timer's handler holds it weakly, because it can run after the destructor.
  const std::shared_ptr<Deadline*> self_ = std::make_shared<Deadline*>(this);
};

}  // namespace sluice::net
