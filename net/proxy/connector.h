#pragma once

#include "net/proxy.h"
#include "net/proxy/connection_pool.h"

namespace sluice::net {

/// A connection that is lent for one request.
struct BackendConnection {
  std::unique_ptr<HttpConnection> connection;
  std::string tunnel_url;  ///< empty for the application
};

/// Opens and pools the connections to the application and the tunnels to the upstream node. A failure means
/// that nothing was sent. Loop thread only.
class Connector {
 public:
  Connector(EventLoop& loop, HostPort target);

  /// See ConnectionPool::take() for `skip_closed`.
  asio::awaitable<Result<BackendConnection>> to_application(bool skip_closed);
  asio::awaitable<Result<BackendConnection>> to_node(std::string url, Credentials credentials,
                                                     bool skip_closed);
  /// Takes back a connection that can carry another request.
  void give_back(BackendConnection backend);
  /// Closes the idle connections to the server of `backend`, which has failed.
  void discard_idle(const BackendConnection& backend);

 private:
  asio::awaitable<Result<Transport>> dial(const std::string& url, const Credentials& credentials);

  EventLoop& loop_;
  const HostPort target_;
  std::vector<tcp::endpoint> target_addresses_;  ///< resolved again after a failure
  ConnectionPool application_;
  std::string tunnel_url_;  ///< of the connections in tunnels_
  ConnectionPool tunnels_;
};

/// How long a proxy keeps an idle tunnel for reuse. The other end keeps it open for longer.
inline constexpr auto kTunnelIdle = std::chrono::seconds(30);

}  // namespace sluice::net
