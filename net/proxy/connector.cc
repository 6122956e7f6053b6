#include "net/proxy/connector.h"

#include "base/check.h"
#include "net/dialer.h"
#include "net/socket/listener.h"

namespace sluice::net {
namespace {

constexpr auto kConnectTimeout = std::chrono::seconds(3);
constexpr auto kProbeInterval = std::chrono::milliseconds(250);

}  // namespace

asio::awaitable<Result<BackendConnection>> Connector::to_application() {
  BackendConnection backend;
  std::vector<tcp::endpoint> addresses = target_addresses_;
  error_code failure;
  if (addresses.empty()) {
    tcp::resolver resolver(loop_.context());
    const std::string host = target_.host.empty() ? "localhost" : target_.host;
    const std::string port = std::to_string(target_.port);
    const auto [error, found] =
        co_await resolver.async_resolve(host, port, tcp::resolver::numeric_service, kUseTuple);
    addresses.assign(found.begin(), found.end());
    failure = error;
  }
  for (const tcp::endpoint& address : addresses) {
    backend.connection = std::make_unique<HttpConnection>(Socket(tcp::socket(loop_.context())));
    Socket& socket = backend.connection->socket();
    socket.open(address.protocol());
    backend.connection->limit_read(kConnectTimeout);
    std::tie(failure) = co_await socket.tcp_socket().async_connect(address, kUseTuple);
    backend.connection->limit_read(Duration::zero());
    if (backend.connection->timed_out()) failure = asio::error::timed_out;
    if (failure) continue;
    target_addresses_.assign(1, address);
    if (is_refusing_.exchange(false)) {
      listening_since_ = monotonic_now();
      set_application_failure({});
    }
    co_return backend;
  }
  target_addresses_.clear();
  is_refusing_ = true;
  const std::string cause =
      "cannot connect to the application at " + target_.to_string() + ": " + failure.message();
  set_application_failure(cause);
  probe_timer_.start(kProbeInterval, [this] { spawn(loop_.context(), probe_application()); });
  co_return make_error(Errc::unavailable, cause + "; start it, or correct --proxy-target");
}

// A load balancer sends no requests to a node whose application is down. The status would report the failure
// after the application's return, so the proxy tries to connect until it succeeds.
asio::awaitable<void> Connector::probe_application() {
  if (is_refusing_) {
    const Result<BackendConnection> probe = co_await to_application();
    ignore_error(probe, "the attempt updates is_refusing_");
  }
}

void Connector::begin_probing() {
  is_refusing_ = true;
  spawn(loop_.context(), probe_application());
}

void Connector::set_application_failure(std::string cause) {
  MutexLock lock(mutex_);
  application_failure_ = std::move(cause);
}

std::string Connector::application_failure() const {
  MutexLock lock(mutex_);
  return application_failure_;
}

asio::awaitable<Result<BackendConnection>> Connector::to_node(std::string url, std::string cluster,
                                                              Credentials credentials) {
  if (std::exchange(tunnel_url_, url) != url) idle_.clear();
  BackendConnection backend;
  backend.tunnel_url = url;
  while (!idle_.empty()) {
    backend.connection = std::move(idle_.back().connection);
    idle_.pop_back();
    Socket& socket = backend.connection->socket();
    const bool is_trusted = !credentials.tls_for(url) || credentials.tls->trusts(trust_anchor(*socket.tls()));
    if (is_trusted && socket.is_quiet()) co_return backend;
  }
  Result<Transport> dialed = co_await dial(url, cluster, credentials);
  if (dialed.has_error()) co_return dialed.error();
  backend.connection = std::make_unique<HttpConnection>(Socket(loop_.context(), *dialed), dialed->unread);
  backend.connection->detect_lost_peer();
  co_return backend;
}

asio::awaitable<Result<Transport>> Connector::dial(const std::string& url, const std::string& cluster,
                                                   const Credentials& credentials) {
  asio::steady_timer finished(loop_.context(), MonotonicTime::max());
  std::optional<Result<Transport>> outcome;
  Dialer dialer(loop_, url, cluster.empty() ? "/v1/proxy" : "/v1/proxy?in-cluster=" + cluster, credentials);
  dialer.start(kConnectTimeout, [&](Result<Transport> result) {
    outcome = std::move(result);
    finished.cancel();
  });
  co_await finished.async_wait(kUseTuple);
  co_return std::move(outcome).value();
}

void Connector::give_back(BackendConnection tunnel) {
  constexpr std::size_t kMaxIdle = 256;
  CHECK(!tunnel.tunnel_url.empty() && tunnel.connection->input().empty());
  if (tunnel.tunnel_url != tunnel_url_) return;
  if (idle_.size() == kMaxIdle) idle_.pop_front();
  idle_.push_back({std::move(tunnel.connection), deadline_in(kTunnelIdle)});
  if (!idle_timer_.armed()) close_expired_tunnels();
}

void Connector::close_expired_tunnels() {
  const MonotonicTime now = monotonic_now();
  while (!idle_.empty() && idle_.front().expires <= now) idle_.pop_front();
  if (!idle_.empty()) idle_timer_.start(idle_.front().expires - now, [this] { close_expired_tunnels(); });
}

}  // namespace sluice::net
