#pragma once

#include <deque>

#include "base/async.h"
#include "net/proxy/http_connection.h"

namespace sluice::net {

/// The idle connections to one server. Loop thread only.
class ConnectionPool {
 public:
  /// `max_idle` must be shorter than the server's idle timeout. Otherwise the server may close a connection
  /// while a write is on its way, and the proxy cannot tell whether the write was executed.
  ConnectionPool(EventLoop& loop, Duration max_idle) : max_idle_(max_idle), timer_(loop) {}

  /// Returns nullptr if none is left. `skip_closed` spends a system call to skip connections that the server
  /// has closed.
  std::unique_ptr<HttpConnection> take(bool skip_closed);
  void put(std::unique_ptr<HttpConnection> connection);
  void clear() { idle_.clear(); }

 private:
  struct Idle {
    std::unique_ptr<HttpConnection> connection;
    MonotonicTime expires;
  };
  void close_expired();

  const Duration max_idle_;
  std::deque<Idle> idle_;  ///< oldest first
  Timer timer_;
};

}  // namespace sluice::net
