#pragma once

#include <atomic>
#include <deque>

#include "base/async.h"
#include "base/mutex.h"
#include "net/proxy.h"
#include "net/proxy/http_connection.h"

namespace sluice::net {

/// A connection that carries one request at a time.
struct BackendConnection {
  std::unique_ptr<HttpConnection> connection;
  std::string tunnel_url;  ///< empty for the application
};

/// How long a proxy keeps an idle tunnel for reuse. The other end keeps it open for longer; otherwise it
/// could close the tunnel while a write is on its way.
inline constexpr auto kTunnelIdle = std::chrono::seconds(30);

/// Opens the connections to the application and the tunnels to the upstream node. A failure means that
/// nothing was sent. Loop thread only, unless a method says otherwise.
///
/// A connection to the application carries a single request. An application may send bytes after its response
/// at any time, or take an unread body for another request, and on a shared connection the next client would
/// receive the result. Tunnels are reused, because the other proxy frames each response itself.
class Connector {
 public:
  Connector(EventLoop& loop, HostPort target) : loop_(loop), target_(std::move(target)) {}

  asio::awaitable<Result<BackendConnection>> to_application();
  asio::awaitable<Result<BackendConnection>> to_node(std::string url, std::string cluster,
                                                     Credentials credentials);
  /// Takes back a tunnel that can carry another request.
  void give_back(BackendConnection tunnel);
  void close_idle_tunnels() { idle_.clear(); }

  /// See Proxy::probe_application().
  void begin_probing();
  /// Thread-safe.
  bool is_application_listening() const { return !is_refusing_; }
  /// When is_application_listening() last became true.
  MonotonicTime listening_since() const { return listening_since_; }
  /// Records why the application gave no response to a request, or an empty string after a response.
  void set_application_failure(std::string cause) EXCLUDES(mutex_);
  /// See ProxyStatus::application_failure. Thread-safe.
  std::string application_failure() const EXCLUDES(mutex_);

 private:
  struct IdleTunnel {
    std::unique_ptr<HttpConnection> connection;
    MonotonicTime expires;
  };

  asio::awaitable<void> probe_application();
  asio::awaitable<Result<Transport>> dial(const std::string& url, const std::string& cluster,
                                          const Credentials& credentials);
  void close_expired_tunnels();

  EventLoop& loop_;
  const HostPort target_;
  std::vector<tcp::endpoint> target_addresses_;  ///< resolved again after a failure
  MonotonicTime listening_since_ = kLongAgo;
  Timer probe_timer_{loop_};
  std::atomic<bool> is_refusing_{false};  ///< the last attempt to connect to the application failed
  std::string tunnel_url_;                ///< of the tunnels in idle_
  std::deque<IdleTunnel> idle_;           ///< oldest first
  Timer idle_timer_{loop_};
  mutable Mutex mutex_{"Connector"};
  std::string application_failure_ GUARDED_BY(mutex_);
};

}  // namespace sluice::net
