#include "net/dialer.h"

#include <fmt/format.h>
#include <netdb.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <boost/asio/buffer.hpp>
#include <boost/asio/io_context.hpp>
#include <boost/asio/write.hpp>
#include <boost/beast/http/empty_body.hpp>
#include <boost/beast/http/parser.hpp>
#include <cstring>
#include <thread>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "net/socket/socket.h"

namespace sluice::net {
namespace {

constexpr std::size_t kMaxHead = 16 * 1024;
constexpr std::string_view kHeadEnd = "\r\n\r\n";

using Addresses = Dialer::Addresses;

// getaddrinfo cannot be cancelled, so it runs on a detached thread that shares only this state.
struct Lookup {
  Mutex mutex;
  std::function<void(Result<Addresses>)> done GUARDED_BY(mutex);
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
  std::replace_if(
      out.begin(), out.end(), [](char c) { return c < 0x20 || c > 0x7e; }, '?');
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

struct Dialer::Impl {
  Impl(EventLoop& event_loop, std::string node_url, std::string endpoint_path, Credentials secrets,
       Resolve resolver)
      : loop(event_loop),
        url(std::move(node_url)),
        path(std::move(endpoint_path)),
        credentials(std::move(secrets)),
        resolve(std::move(resolver)),
        socket(tcp::socket(event_loop.context())),
        deadline(event_loop),
        share(event_loop) {}

  EventLoop& loop;
  const std::string url;
  const std::string path;
  const Credentials credentials;
  HostPort endpoint;
  const Resolve resolve;
  Socket socket;
  Timer deadline;
  Timer share;  ///< of the address that is being tried
  MonotonicTime until{};
  std::size_t trying = 0;  ///< which address
  Done done;               // empty: finished
  std::shared_ptr<Lookup> lookup;
  std::vector<tcp::endpoint> endpoints;
  std::string request;
  std::string answer;
  std::array<char, 4096> buffer{};

  std::string where() const { return endpoint.to_string(); }
};

Dialer::Dialer(EventLoop& loop, std::string url, std::string path, Credentials credentials, Resolve resolve)
    : impl_(std::make_unique<Impl>(loop, std::move(url), std::move(path), std::move(credentials),
                                   resolve ? std::move(resolve) : Resolve(look_up))) {}

Dialer::~Dialer() {
  cancel();
}

void Dialer::start(Duration timeout, Done done) {
  impl_->done = std::move(done);
  auto address = node_address(impl_->url, impl_->credentials);
  if (address.has_error())
    return impl_->deadline.start(Duration::zero(), [this, error = address.error()] { finish(error); });
  impl_->endpoint = std::move(*address);
  impl_->until = monotonic_now() + timeout;
  impl_->deadline.start(timeout, [this] {
    finish(make_error(Errc::deadline, fmt::format("{} did not answer in time", impl_->where())));
  });
  resolve();
}

void Dialer::cancel() {
  impl_->done = nullptr;
  impl_->deadline.cancel();
  impl_->share.cancel();
  if (impl_->lookup) {
    MutexLock lock(impl_->lookup->mutex);
    impl_->lookup->done = nullptr;
  }
  impl_->socket.close();
}

void Dialer::fail(const std::string& cause) {
  finish(make_error(Errc::unavailable, impl_->where() + ": " + cause));
}

void Dialer::finish(Result<Transport> result) {
  if (!impl_->done) return;
  const auto self = shared_from_this();
  const Done done = std::exchange(impl_->done, nullptr);
  cancel();
  done(std::move(result));
}

void Dialer::resolve() {
  impl_->lookup = std::make_shared<Lookup>();
  {
    MutexLock lock(impl_->lookup->mutex);
    // Called under the lookup's mutex: cancel(), and with it the end of the loop, waits for that.
    impl_->lookup->done = [weak = weak_from_this(), &loop = impl_->loop](Result<Addresses> found) {
      loop.post([weak, found = std::move(found)] {
        const auto self = weak.lock();
        if (!self || !self->impl_->done) return;
        if (found.has_error()) return self->finish(found.error());
        for (const Address& address : *found) {
          tcp::endpoint& endpoint = self->impl_->endpoints.emplace_back();
          std::memcpy(endpoint.data(), &address.bytes,
                      std::min<std::size_t>(address.size, endpoint.capacity()));
        }
        self->connect(0);
      });
    };
  }
  std::thread([lookup = impl_->lookup, endpoint = impl_->endpoint, resolve = impl_->resolve] {
    auto found = resolve(endpoint);
    MutexLock lock(lookup->mutex);
    if (lookup->done) lookup->done(std::move(found));
  }).detach();
}

void Dialer::connect(std::size_t index) {
  if (index >= impl_->endpoints.size()) {
    return finish(make_error(Errc::unavailable, fmt::format("host {} has no address", impl_->endpoint.host)));
  }
  impl_->trying = index;
  const std::size_t left = impl_->endpoints.size() - index;
  if (left > 1) {
    const Duration all = impl_->until - monotonic_now();
    impl_->share.start(std::max<Duration>(all / left, Duration::zero()),
                       [this, index] { connect(index + 1); });
  }
  impl_->socket.open(impl_->endpoints[index].protocol());
  impl_->socket.tcp_socket().async_connect(
      impl_->endpoints[index], [self = shared_from_this(), index](const boost::system::error_code& error) {
        if (!self->impl_->done || self->impl_->trying != index) return;
        self->impl_->share.cancel();
        if (!error) return self->handshake();
        if (index + 1 < self->impl_->endpoints.size()) return self->connect(index + 1);
        self->finish(make_error(Errc::unavailable, fmt::format("cannot connect to {}: {}",
                                                               self->impl_->where(), error.message())));
      });
}

void Dialer::handshake() {
  if (!impl_->credentials.tls) return send_request();
  impl_->socket.async_handshake(
      impl_->credentials.tls->connect(impl_->socket.tcp_socket().native_handle(), impl_->endpoint.host),
      [self = shared_from_this()](const error_code& error, std::size_t) {
        if (!self->impl_->done) return;
        if (error) return self->fail(self->impl_->socket.describe(error));
        if (const auto check = self->impl_->credentials.check_peer) {
          const Result<void> accepted = check(peer_certificate(*self->impl_->socket.tls())->value());
          if (accepted.has_error()) return self->fail(accepted.error().message);
        }
        self->send_request();
      });
}

void Dialer::send_request() {
  impl_->request = fmt::format(
      "GET {} HTTP/1.1\r\nHost: {}\r\nConnection: Upgrade\r\nUpgrade: sluice\r\nSluice-Protocol: "
      "1\r\n",
      impl_->path, impl_->where());
  if (const std::string& token = impl_->credentials.token; !token.empty())
    impl_->request += "Authorization: Bearer " + token + "\r\n";
  impl_->request += "\r\n";
  asio::async_write(impl_->socket, asio::buffer(impl_->request),
                    [self = shared_from_this()](const boost::system::error_code& error, std::size_t) {
                      if (!self->impl_->done) return;
                      if (!error) return self->read_answer();
                      self->fail(self->impl_->socket.describe(error));
                    });
}

void Dialer::read_answer() {
  impl_->socket.async_read_some(
      asio::buffer(impl_->buffer),
      [self = shared_from_this()](const boost::system::error_code& error, std::size_t bytes) {
        Impl& impl = *self->impl_;
        if (!impl.done) return;
        if (error) {
          return self->finish(make_error(
              Errc::unavailable, fmt::format("{} closed the connection before it answered", impl.where())));
        }
        impl.answer.append(impl.buffer.data(), bytes);
        const std::size_t end = impl.answer.find(kHeadEnd);
        if (end != std::string::npos) return self->handle_answer(end + kHeadEnd.size());
        if (impl.answer.size() > kMaxHead) {
          return self->finish(make_error(Errc::protocol, impl.where() + " sent an endless HTTP answer"));
        }
        self->read_answer();
      });
}

void Dialer::handle_answer(std::size_t head_size) {
  const auto granted = check_upgrade_answer(std::string_view(impl_->answer).substr(0, head_size));
  if (granted.has_error()) return finish(with_context(impl_->where(), granted.error()));
  finish(impl_->socket.release(as_bytes(std::string_view(impl_->answer).substr(head_size))));
}

}  // namespace sluice::net
