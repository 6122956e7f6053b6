#include "net/proxy/connector.h"

#include "base/check.h"
#include "base/log.h"
#include "net/dialer.h"
#include "net/socket/listener.h"

namespace sluice::net {
namespace {

constexpr auto kConnectTimeout = std::chrono::seconds(3);
constexpr auto kCheckInterval = std::chrono::milliseconds(250);

}  // namespace

void ApplicationState::set_failure(std::string cause) {
  MutexLock lock(mutex_);
  failure_ = std::move(cause);
}

std::string ApplicationState::failure() const {
  MutexLock lock(mutex_);
  return failure_;
}

asio::awaitable<Result<void>> Connector::Dials::wait() {
  const std::uint64_t before = failures;
  co_await turn.async_wait(kUseTuple);
  co_return failures == before ? Result<void>() : last_failure;
}

void Connector::Dials::end(Result<void> outcome) {
  --running;
  if (outcome.has_value()) return void(turn.cancel_one());
  last_failure = std::move(outcome);
  ++failures;
  turn.cancel();
}

// ---- The application ----

asio::awaitable<Result<BackendConnection>> Connector::to_application(BackendConnection* kept) {
  if (kept != nullptr && kept->connection != nullptr) {
    BackendConnection backend = std::exchange(*kept, {});
    backend.connection->limit_read(Duration::zero());
    if (backend.connection->socket().is_quiet()) co_return backend;
  }
  while (application_dials_.is_full()) {
    const Result<void> waited = co_await application_dials_.wait();
    if (waited.has_error()) co_return waited.error();
  }
  ++application_dials_.running;
  Result<BackendConnection> connected = co_await dial_application();
  application_dials_.end(connected.has_error() ? connected.error() : Result<void>());
  co_return connected;
}

asio::awaitable<Result<BackendConnection>> Connector::dial_application() {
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
    backend.connection = std::make_shared<HttpConnection>(Socket(tcp::socket(loop_.context())));
    Socket& socket = backend.connection->socket();
    socket.open(address.protocol());
    backend.connection->limit_read(kConnectTimeout);
    std::tie(failure) = co_await socket.tcp_socket().async_connect(address, kUseTuple);
    backend.connection->limit_read(Duration::zero());
    if (backend.connection->timed_out()) failure = asio::error::timed_out;
    if (failure) continue;
    target_addresses_.assign(1, address);
    if (application_.is_refusing) {
      application_.listening_since = monotonic_now();  // first, because other threads read it after the flag
      application_.is_refusing = false;
      application_.set_failure({});
    }
    co_return backend;
  }
  target_addresses_.clear();
  application_.is_refusing = true;
  const std::string cause =
      "cannot connect to the application at " + target_.to_string() + ": " + failure.message();
  application_.set_failure(cause);
  probe_timer_.start(kCheckInterval, [this] { probe_application(); });
  co_return make_error(Errc::unavailable, cause + "; start it, or correct --proxy-target");
}

// A load balancer sends no requests to a node whose application is down. The status would report the failure
// after the application's return, so the proxy tries to connect until it succeeds.
void Connector::probe_application() {
  const auto probe = [](Connector& self) -> asio::awaitable<void> {
    const Result<BackendConnection> connected = co_await self.to_application();
    ignore_error(connected, "the attempt updates the application's state");
  };
  if (application_.is_refusing) spawn(loop_.context(), probe(*this));
}

// ---- Tunnels ----

asio::awaitable<Result<BackendConnection>> Connector::to_node(std::string url, std::string cluster,
                                                              std::string_view client) {
  set_upstream(url);
  for (;;) {
    if (std::optional<BackendConnection> idle = take_idle_tunnel(client)) co_return std::move(*idle);
    if (!node_dials_.is_full()) break;
    const Result<void> waited = co_await node_dials_.wait();
    if (waited.has_error()) co_return waited.error();
    if (url == upstream_url_) continue;
    node_dials_.turn.cancel_one();
    co_return make_error(Errc::unavailable, "the primary has changed");
  }
  ++node_dials_.running;
  Result<Transport> dialed = co_await dial_node(url, cluster);
  if (url != upstream_url_) dialed = make_error(Errc::unavailable, "the primary has changed");
  node_dials_.end(dialed.has_error() ? dialed.error() : Result<void>());
  if (dialed.has_error()) co_return dialed.error();
  const auto tunnel = std::make_shared<HttpConnection>(Socket(loop_.context(), *dialed), dialed->unread);
  tunnel->detect_lost_peer();
  tunnels_.push_back(tunnel);
  if (!tunnel_timer_.armed()) tunnel_timer_.start(kCheckInterval, [this] { check_tunnels(); });
  BackendConnection backend{tunnel, url};
  co_return backend;
}

asio::awaitable<Result<Transport>> Connector::dial_node(std::string url, std::string cluster) {
  asio::steady_timer finished(loop_.context(), MonotonicTime::max());
  std::optional<Result<Transport>> outcome;
  Dialer dialer(loop_, url, cluster.empty() ? "/v1/proxy" : "/v1/proxy?in-cluster=" + cluster,
                node_.credentials());
  dialer.start(kConnectTimeout, [&](Result<Transport> result) {
    outcome = std::move(result);
    finished.cancel();
  });
  co_await finished.async_wait(kUseTuple);
  co_return std::move(outcome).value();
}

std::optional<BackendConnection> Connector::take_idle_tunnel(std::string_view client) {
  const auto tls = node_.credentials().tls_for(upstream_url_);
  while (!idle_.empty()) {
    auto found =
        std::ranges::find_if(idle_, [client](const auto& one) { return one.tunnel.client == client; });
    if (found == idle_.end()) --found;
    BackendConnection tunnel = std::move(found->tunnel);
    idle_.erase(found);
    Socket& socket = tunnel.connection->socket();
    if (socket.is_quiet() && (!tls || tls->trusts(trust_anchor(*socket.tls())))) return tunnel;
  }
  return std::nullopt;
}

void Connector::give_back(BackendConnection tunnel) {
  constexpr std::size_t kMaxIdle = 256;
  CHECK(!tunnel.tunnel_url.empty() && tunnel.connection->input().empty());
  if (tunnel.tunnel_url != upstream_url_) return;
  if (idle_.size() == kMaxIdle) idle_.pop_front();
  idle_.push_back({std::move(tunnel), deadline_in(kTunnelIdle)});
  node_dials_.turn.cancel_one();
}

void Connector::check_tunnels() {
  set_upstream(node_.upstream().url);
  while (!idle_.empty() && idle_.front().expires <= monotonic_now()) idle_.pop_front();
  std::erase_if(tunnels_, [](const auto& tunnel) { return tunnel.expired(); });
  if (!tunnels_.empty() || !idle_.empty()) tunnel_timer_.start(kCheckInterval, [this] { check_tunnels(); });
}

void Connector::set_upstream(const std::string& url) {
  if (url == upstream_url_) return;
  idle_.clear();
  spawn(loop_.context(),
        watch_former_upstream(std::exchange(upstream_url_, url), std::exchange(tunnels_, {})));
}

// Closes the tunnels to a former primary once that node accepts no new tunnel. A machine that has lost power
// would leave them hanging. After a handoff, the former primary still answers, and may finish their requests.
// A node that is stopping gets kConnectTimeout for that.
asio::awaitable<void> Connector::watch_former_upstream(std::string url, Tunnels tunnels) {
  const auto has_ended = [](const std::weak_ptr<HttpConnection>& tunnel) { return tunnel.expired(); };
  const std::string any_cluster;
  for (bool answers = true; answers;) {
    if (std::ranges::all_of(tunnels, has_ended)) co_return;
    asio::steady_timer next(loop_.context(), kConnectTimeout);
    answers = (co_await dial_node(url, any_cluster)).has_value();
    co_await next.async_wait(kUseTuple);
  }
  std::erase_if(tunnels, has_ended);
  if (!tunnels.empty())
    LOG_WARN("proxy: the former primary {} does not answer; ending {} requests to it", url, tunnels.size());
  for (const auto& tunnel : tunnels) tunnel.lock()->socket().close();
}

}  // namespace sluice::net
