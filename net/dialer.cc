#include "net/dialer.h"

#include <fmt/format.h>
#include <netdb.h>
#include <sys/socket.h>

#include <algorithm>
#include <boost/asio/read_until.hpp>
#include <boost/asio/write.hpp>
#include <boost/beast/http/empty_body.hpp>
#include <boost/beast/http/parser.hpp>
#include <cstring>
#include <thread>
#include <utility>

#include "base/mutex.h"
#include "net/socket/deadline.h"
#include "net/socket/listener.h"

namespace sluice::net {
namespace {

constexpr std::size_t kMaxHead = 16 * 1024;
constexpr std::string_view kHeadEnd = "\r\n\r\n";

using Addresses = Dialer::Addresses;

// getaddrinfo cannot be cancelled, so it runs on a detached thread that shares only this state.
struct Lookup {
  void notify() EXCLUDES(mutex) {
    MutexLock lock(mutex);
    if (wake) wake();
  }
  Result<Addresses> result() EXCLUDES(mutex) {
    MutexLock lock(mutex);
    return found;
  }

  Mutex mutex{"Dialer.lookup"};
  Result<Addresses> found GUARDED_BY(mutex) = make_error(Errc::deadline, "the lookup has not ended");
  /// For the loop's thread. Empty once the Dialer is gone; the loop may then be gone too.
  std::function<void()> wake GUARDED_BY(mutex);
};

Result<Addresses> look_up(const HostPort& endpoint) {
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* list = nullptr;
  const int code = ::getaddrinfo(endpoint.host.c_str(), std::to_string(endpoint.port).c_str(), &hints, &list);
  if (code != 0) {
    return make_error(Errc::unavailable,
                      fmt::format("host {} is not known: {}", endpoint.host, gai_strerror(code)));
  }
  Addresses all;
  for (const addrinfo* entry = list; entry != nullptr; entry = entry->ai_next) {
    if (entry->ai_addrlen > sizeof(sockaddr_storage)) continue;
    Dialer::Address address{};
    std::memcpy(&address.bytes, entry->ai_addr, entry->ai_addrlen);
    address.size = entry->ai_addrlen;
    all.push_back(address);
  }
  ::freeaddrinfo(list);
  return all;
}

// Keeps a peer's control characters out of the log.
std::string printable(std::string_view text) {
  std::string out(text.substr(0, 400));
  std::replace_if(out.begin(), out.end(), [](char c) { return c < 0x20 || c > 0x7e; }, '?');
  return out;
}

}  // namespace

Result<void> check_upgrade_answer(std::string_view head) {
  namespace http = boost::beast::http;
  http::response_parser<http::empty_body> parser;
  parser.header_limit(kMaxHead);
  parser.skip(true);
  boost::system::error_code error;
  parser.put(asio::buffer(head), error);
  if (error)
    return make_error(Errc::protocol, fmt::format("the peer does not speak HTTP: '{}'",
                                                  printable(head.substr(0, head.find('\r')))));
  const auto& response = parser.get();
  std::string status = fmt::format("{} {}", response.result_int(), printable(response.reason()));
  if (const auto reason = response["Sluice-Error"]; !reason.empty()) status += ": " + printable(reason);
  if (response.result() == http::status::unauthorized || response.result() == http::status::forbidden)
    return make_error(Errc::unavailable, "the node refuses this node's token or certificate: " + status);
  if (response.result() != http::status::switching_protocols)
    return make_error(Errc::unavailable, "the node refuses the stream: " + status);
  if (!boost::beast::iequals(response[http::field::upgrade], "sluice"))
    return make_error(Errc::protocol, "the peer switched to a protocol other than sluice");
  return {};
}

struct Dialer::Attempt {
  static asio::awaitable<void> run(std::shared_ptr<Attempt> self);
  asio::awaitable<Result<Transport>> dial();
  asio::awaitable<Result<Addresses>> resolve_host();
  asio::awaitable<error_code> connect(const Addresses& addresses);
  asio::awaitable<Result<Transport>> upgrade();
  Error failure(const std::string& cause) const {
    return make_error(Errc::unavailable, node.to_string() + ": " + cause);
  }

  EventLoop& loop;
  const std::string url;
  const std::string path;
  const Credentials credentials;
  const Resolve resolve;
  HostPort node{};
  MonotonicTime until{};
  Done done{};  ///< empty once cancelled
  Socket socket{tcp::socket(loop.context())};
  asio::steady_timer lookup_timer{loop.context()};
  const std::shared_ptr<Lookup> lookup = std::make_shared<Lookup>();
};

Dialer::Dialer(EventLoop& loop, std::string url, std::string path, Credentials credentials, Resolve resolve)
    : attempt_(new Attempt{loop, std::move(url), std::move(path), std::move(credentials),
                           resolve ? std::move(resolve) : Resolve(look_up)}) {}

Dialer::~Dialer() {
  attempt_->done = nullptr;
  attempt_->socket.close();
  attempt_->lookup_timer.cancel();
  MutexLock lock(attempt_->lookup->mutex);
  attempt_->lookup->wake = nullptr;
}

void Dialer::start(Duration timeout, Done done) {
  attempt_->done = std::move(done);
  attempt_->until = deadline_in(timeout);
  attempt_->loop.post([attempt = attempt_] { spawn(attempt->loop.context(), Attempt::run(attempt)); });
}

asio::awaitable<void> Dialer::Attempt::run(std::shared_ptr<Attempt> self) {
  if (!self->done) co_return;
  Result<Transport> result = co_await self->dial();
  if (result.has_error() && monotonic_now() >= self->until)
    result = make_error(Errc::deadline, self->node.to_string() + " did not answer in time");
  if (const Done done = std::exchange(self->done, nullptr)) done(std::move(result));
}

asio::awaitable<Result<Transport>> Dialer::Attempt::dial() {
  const Result<HostPort> address = node_address(url, credentials);
  if (address.has_error()) co_return address.error();
  node = *address;
  const Result<Addresses> addresses = co_await resolve_host();
  if (addresses.has_error()) co_return addresses.error();
  const error_code error = co_await connect(*addresses);
  if (error)
    co_return make_error(Errc::unavailable,
                         fmt::format("cannot connect to {}: {}", node.to_string(), error.message()));
  co_return co_await upgrade();
}

asio::awaitable<Result<Addresses>> Dialer::Attempt::resolve_host() {
  {
    MutexLock lock(lookup->mutex);
    lookup->wake = [this] { lookup_timer.cancel(); };
  }
  std::thread([shared = lookup, host = node, find = resolve, &events = loop] {
    Result<Addresses> found = find(host);
    MutexLock lock(shared->mutex);
    shared->found = std::move(found);
    if (shared->wake) events.post([shared] { shared->notify(); });
  }).detach();
  lookup_timer.expires_at(until);
  co_await lookup_timer.async_wait(kUseTuple);
  co_return lookup->result();
}

asio::awaitable<error_code> Dialer::Attempt::connect(const Addresses& addresses) {
  error_code error = asio::error::host_not_found;
  for (std::size_t i = 0; i < addresses.size() && error && done; ++i) {
    tcp::endpoint endpoint;
    std::memcpy(endpoint.data(), &addresses[i].bytes,
                std::min<std::size_t>(addresses[i].size, endpoint.capacity()));
    socket.open(endpoint.protocol());
    Deadline share(socket);
    share.set((until - monotonic_now()) / static_cast<Duration::rep>(addresses.size() - i));
    std::tie(error) = co_await socket.tcp_socket().async_connect(endpoint, kUseTuple);
    if (!socket.is_open()) error = asio::error::timed_out;
  }
  co_return error;
}

asio::awaitable<Result<Transport>> Dialer::Attempt::upgrade() {
  Deadline deadline(socket);
  deadline.set(until - monotonic_now());
  if (credentials.tls_for(url)) {
    TlsSession session = credentials.tls->connect(socket.tcp_socket().native_handle(), node.host);
    const auto [error, none] = co_await socket.async_handshake(std::move(session), kUseTuple);
    if (error) co_return failure(socket.describe(error));
    if (credentials.check_peer != nullptr) {
      const Result<void> accepted = credentials.check_peer(peer_certificate(*socket.tls())->value());
      if (accepted.has_error()) co_return failure(accepted.error().message);
    }
  }
  const std::string request = fmt::format(
      "GET {} HTTP/1.1\r\nHost: {}\r\nConnection: Upgrade\r\nUpgrade: sluice\r\nSluice-Protocol: 1\r\n{}\r\n",
      path, node.to_string(),
      credentials.token.empty() ? "" : "Authorization: Bearer " + credentials.token + "\r\n");
  const auto output = asio::buffer(request);
  const auto [write_error, written] = co_await asio::async_write(socket, output, kUseTuple);
  if (write_error) co_return failure(socket.describe(write_error));
  std::string answer;
  auto input = asio::dynamic_buffer(answer, kMaxHead);
  const auto [error, head_size] = co_await asio::async_read_until(socket, input, kHeadEnd, kUseTuple);
  if (error == asio::error::not_found)
    co_return make_error(Errc::protocol, node.to_string() + " sent an endless HTTP answer");
  if (error || !socket.is_open())
    co_return make_error(Errc::unavailable, node.to_string() + " closed the connection before it answered");
  const Result<void> granted = check_upgrade_answer(std::string_view(answer).substr(0, head_size));
  if (granted.has_error()) co_return with_context(node.to_string(), granted.error());
  co_return socket.release(as_bytes(std::string_view(answer).substr(head_size)));
}

}  // namespace sluice::net
