#include "net/proxy/connector.h"

#include "net/dialer.h"

namespace sluice::net {
namespace {

constexpr auto kApplicationIdle = std::chrono::seconds(1);  // Gunicorn closes a connection after two
constexpr auto kConnectTimeout = std::chrono::seconds(3);

}  // namespace

Connector::Connector(EventLoop& loop, HostPort target)
    : loop_(loop),
      target_(std::move(target)),
      application_(loop, kApplicationIdle),
      tunnels_(loop, kTunnelIdle) {}

asio::awaitable<Result<BackendConnection>> Connector::to_application(bool skip_closed) {
  BackendConnection backend;
  backend.connection = application_.take(skip_closed);
  if (backend.connection != nullptr) co_return backend;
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
    co_return backend;
  }
  target_addresses_.clear();
  co_return make_error(Errc::unavailable, "cannot connect to the application at " + target_.to_string() +
                                              ": " + failure.message() +
                                              "; start it, or correct --proxy-target");
}

asio::awaitable<Result<BackendConnection>> Connector::to_node(std::string url, Credentials credentials,
                                                              bool skip_closed) {
  if (std::exchange(tunnel_url_, url) != url) tunnels_.clear();
  BackendConnection backend;
  backend.tunnel_url = url;
  backend.connection = tunnels_.take(skip_closed);
  if (backend.connection != nullptr) co_return backend;
  Result<Transport> dialed = co_await dial(url, credentials);
  if (dialed.has_error()) co_return dialed.error();
  backend.connection = std::make_unique<HttpConnection>(
      Socket(loop_.context(), std::move(dialed->socket), std::move(dialed->tls)), dialed->unread);
  backend.connection->detect_lost_peer();
  co_return backend;
}

asio::awaitable<Result<Transport>> Connector::dial(const std::string& url, const Credentials& credentials) {
  asio::steady_timer finished(loop_.context(), MonotonicTime::max());
  std::optional<Result<Transport>> outcome;
  const auto dialer = std::make_shared<Dialer>(loop_, url, "/v1/proxy", credentials);
  dialer->start(kConnectTimeout, [&](Result<Transport> result) {
    outcome = std::move(result);
    finished.cancel();
  });
  co_await finished.async_wait(kUseTuple);
  co_return std::move(outcome).value();
}

void Connector::give_back(BackendConnection backend) {
  if (backend.tunnel_url.empty()) return application_.put(std::move(backend.connection));
  if (backend.tunnel_url == tunnel_url_) tunnels_.put(std::move(backend.connection));
}

void Connector::discard_idle(const BackendConnection& backend) {
  (backend.tunnel_url.empty() ? application_ : tunnels_).clear();
}

}  // namespace sluice::net
