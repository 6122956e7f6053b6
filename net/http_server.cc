// The only translation unit with Beast's server side. Note for changes: g++ 12.2 miscompiles braced
// temporaries, capturing lambdas and defaulted `= {}` arguments inside a co_await full-expression; name them
// on the line above.
#include "net/http_server.h"

#include <atomic>
#include <boost/asio.hpp>
#include <boost/beast/core.hpp>
#include <boost/beast/http.hpp>
#include <boost/url.hpp>
#include <thread>

#include "base/log.h"
#include "base/log_limiter.h"
#include "base/temp_file.h"
#include "base/thread_pool.h"
#include "net/socket/connection_table.h"
#include "net/socket/deadline.h"
#include "net/socket/listener.h"
#include "net/socket/local_user.h"

namespace sluice::net {
namespace {

namespace beast = boost::beast;
namespace http = beast::http;

constexpr char kTlsHandshake = 0x16;  // the first byte that a TLS client sends
constexpr std::size_t kPieceBytes = 256 * 1024;
constexpr int kLingerMs = 2'000;

// Runs `work` on `pool` and resumes on the caller's executor. Nothing if the pool has stopped.
template <class T>
asio::awaitable<std::optional<T>> on_pool(ThreadPool& pool, std::function<T()> work) {
  const auto executor = co_await asio::this_coro::executor;
  const auto slot = std::make_shared<std::optional<T>>();
  auto initiate = [&pool, executor, slot, work](auto handler) {
    auto shared = std::make_shared<decltype(handler)>(std::move(handler));
    // Without the guard the io_context could run out of work while the pool is busy.
    auto guard = asio::make_work_guard(executor);
    const auto finish = [executor, shared] { asio::post(executor, [shared] { std::move (*shared)(); }); };
    if (!pool.post([slot, work, finish, guard] {
          slot->emplace(work());
          finish();
        })) {
      finish();
    }
  };
  co_await asio::async_initiate<decltype(asio::use_awaitable), void()>(initiate, asio::use_awaitable);
  co_return std::move(*slot);
}

// Tells a feed's coroutine that there is more, from any thread.
struct FeedSignal {
  explicit FeedSignal(asio::io_context& io) : timer(io) {}
  asio::steady_timer timer;  // network thread
  bool has_events = false;   // network thread
};

struct Client {
  Client(tcp::socket accepted, ConnectionTable& table)
      : socket(std::move(accepted)), slot(table, socket, address.address()) {
    peer.address = HostPort{address.address().to_string(), address.port()}.to_string();
  }
  void expire_after(int ms) { deadline.set(std::chrono::milliseconds(ms)); }

  Socket socket;
  const tcp::endpoint address = socket.peer();
  ConnectionTable::Slot slot;
  Deadline deadline{socket};
  beast::flat_buffer buffer;
  Peer peer;
};

bool wants_upgrade(const http::fields& header, std::string_view protocol) {
  http::token_list connection{header[http::field::connection]};
  return connection.exists("upgrade") && beast::iequals(header[http::field::upgrade], protocol);
}

Result<ServerRequest> parse_target(std::string_view method, std::string_view target) {
  const auto url = boost::urls::parse_origin_form(target);
  if (!url) return make_error(Errc::invalid_argument, "the request target is not a valid path");
  ServerRequest request;
  request.method = method;
  for (const auto segment : url->segments()) request.path.push_back(segment);
  for (const auto parameter : url->params()) request.query[parameter.key] = parameter.value;
  return request;
}

}  // namespace

struct HttpServer::Impl : std::enable_shared_from_this<HttpServer::Impl> {
  explicit Impl(HttpServerOptions o) : options(std::move(o)) {}

  void serve(HttpHandler& h);
  void stop();

  asio::awaitable<void> connection(tcp::socket socket);
  // Performs the handshake if the client begins with one. False: the connection has failed.
  asio::awaitable<bool> accept_tls(Client& client);
  using HeaderParser = http::request_parser<http::empty_body>;
  // True: the connection can take another request.
  asio::awaitable<bool> one_request(Client& client, bool first);
  asio::awaitable<std::optional<ServerResponse>> upload(Client& client, HeaderParser& parser,
                                                        ServerRequest& request);
  asio::awaitable<bool> drain_body(Client& client, HeaderParser& parser);
  asio::awaitable<bool> send(Client& client, ServerResponse response, bool keep_alive, bool head);
  asio::awaitable<bool> send_stream(Client& client, const HttpStream& body);
  asio::awaitable<void> send_feed(Client& client, std::shared_ptr<HttpFeed> feed);
  asio::awaitable<void> upgrade(Client& client, const std::function<void(Transport)>& accept);
  // Sends the last answer on this connection while the peer may still be sending: closing at once would reset
  // the connection and the answer could be lost on the way.
  asio::awaitable<void> send_and_close(Client& client, ServerResponse response, bool head);

  void log_refusal(const Client& client, const std::string& reason);
  ThreadPool& pool_for(RouteKind kind);

  HttpServerOptions options;
  HttpHandler* handler = nullptr;
  std::atomic<bool> stopping{false};
  ConnectionTable connections{options.max_connections};  // network thread; outlives the coroutines
  LogLimiter refusals;                                   // network thread
  asio::io_context io{1};
  Listener listener{io};
  ThreadPool quick{"http", 2};
  ThreadPool slow{"http-slow", 3};
  ThreadPool urgent{"http-urgent", 2};
  ThreadPool remote{"http-remote", 2};
  std::thread thread;
  bool stopped = false;
};

void HttpServer::Impl::serve(HttpHandler& h) {
  handler = &h;
  listener.start([this](tcp::socket socket) { return connection(std::move(socket)); });
  thread = std::thread([this] { io.run(); });
}

void HttpServer::Impl::stop() {
  if (std::exchange(stopped, true)) return;
  stopping = true;
  io.stop();
  if (thread.joinable()) thread.join();
  quick.stop();
  slow.stop();
  urgent.stop();
  remote.stop();
  listener.close();
}

ThreadPool& HttpServer::Impl::pool_for(RouteKind kind) {
  if (kind == RouteKind::slow) return slow;
  if (kind == RouteKind::urgent) return urgent;
  return kind == RouteKind::remote ? remote : quick;
}

void HttpServer::Impl::log_refusal(const Client& client, const std::string& reason) {
  const std::string message = client.address.address().to_string() + ": " + reason;
  if (refusals.admits(message)) LOG_WARN("refused a client at {}", message);
}

asio::awaitable<void> HttpServer::Impl::connection(tcp::socket socket) {
  Client client(std::move(socket), connections);
  if (!client.slot.admitted()) {
    log_refusal(client, fmt::format("{} other clients have requests in progress", options.max_connections));
    co_return;
  }
  if (options.identifies_local_users) client.peer.local_user = local_user(client.socket);
  bool again = true;
  if (options.tls) again = co_await accept_tls(client);
  for (bool first = true; again; first = false) {
    again = co_await one_request(client, first);
    client.slot.set_evictable(true);
  }
  client.socket.shutdown_send();
}

asio::awaitable<bool> HttpServer::Impl::accept_tls(Client& client) {
  client.expire_after(options.header_timeout_ms);
  const auto [closed] = co_await client.socket.tcp_socket().async_wait(tcp::socket::wait_read, kUseTuple);
  if (closed || client.socket.peek() != kTlsHandshake) co_return !closed;
  TlsSession session = options.tls()->accept(client.socket.tcp_socket().native_handle());
  const auto [ec, n] = co_await client.socket.async_handshake(std::move(session), kUseTuple);
  if (ec == boost::system::errc::protocol_error) log_refusal(client, client.socket.describe(ec));
  if (ec) co_return false;
  client.peer.uses_tls = true;
  client.peer.certificate = peer_certificate(*client.socket.tls());
  co_return true;
}

asio::awaitable<bool> HttpServer::Impl::one_request(Client& client, bool first) {
  HeaderParser parser;
  parser.header_limit(static_cast<std::uint32_t>(options.header_limit));
  parser.body_limit(boost::none);  // depends on the route
  client.expire_after(first || client.buffer.size() > 0 ? options.header_timeout_ms
                                                        : options.idle_timeout_ms);
  const auto [ec, n] = co_await http::async_read_header(client.socket, client.buffer, parser, kUseTuple);
  if (ec == http::error::end_of_stream || ec == asio::error::connection_reset || !client.socket.is_open())
    co_return false;
  if (ec) {
    if (client.buffer.size() > 0 && *static_cast<const char*>(client.buffer.data().data()) == kTlsHandshake)
      log_refusal(client,
                  "it uses TLS, but this node has no certificate; set --tls-cert, --tls-key and --tls-ca");
    const unsigned status = ec == http::error::header_limit ? 431 : 400;
    ServerResponse bad = error_response(status, status == 400 ? "bad request" : "too large", ec.message());
    co_await send_and_close(client, std::move(bad), false);
    co_return false;
  }
  const auto& header = parser.get();
  const bool head = header.method() == http::verb::head;
  auto parsed = parse_target(head ? "GET" : std::string_view(header.method_string()), header.target());
  if (parsed.has_error()) {
    ServerResponse bad = error_response(parsed.error());
    co_await send_and_close(client, std::move(bad), head);
    co_return false;
  }
  ServerRequest request = std::move(*parsed);
  request.peer = client.peer;
  request.authorization = header[http::field::authorization];
  request.host = header[http::field::host];
  if (header.count(http::field::origin) != 0) request.origin = header[http::field::origin];
  request.cancelled = [this] { return stopping.load(); };
  const bool keep_alive = header.keep_alive();
  Route route = handler->route(request);
  client.slot.set_evictable(!route.is_trusted);
  if (route.error.status == 401 || route.error.status == 403)
    log_refusal(client, route.error.headers["Sluice-Error"]);
  if (route.kind == RouteKind::upgrade) {
    if (wants_upgrade(header, options.upgrade_protocol)) {
      co_await upgrade(client, route.accept);
      co_return false;
    }
    route.kind = RouteKind::reply;
    route.error = error_response(426, "upgrade required",
                                 "this address needs 'Upgrade: " + options.upgrade_protocol + "'");
    route.error.headers["Upgrade"] = options.upgrade_protocol;
  }
  if (route.kind == RouteKind::reply) {
    if (parser.is_done()) co_return co_await send(client, std::move(route.error), keep_alive, head);
    co_await send_and_close(client, std::move(route.error), head);
    co_return false;
  }
  const bool uploads = route.kind == RouteKind::upload;
  if (parser.content_length().value_or(0) > (uploads ? options.upload_limit : options.body_limit)) {
    ServerResponse bad = error_response(413, "too large", "this request takes no body of that size");
    co_await send_and_close(client, std::move(bad), head);
    co_return false;
  }
  std::optional<ServerResponse> response;
  if (uploads) {
    response = co_await upload(client, parser, request);
    if (!response) co_return false;
    if (response->status < 400) co_return co_await send(client, std::move(*response), keep_alive, head);
    co_await send_and_close(client, std::move(*response), head);
    co_return false;
  }
  if (!co_await drain_body(client, parser)) co_return false;
  client.deadline.clear();
  std::function<ServerResponse()> work = [this, &request] { return handler->handle(request); };
  ThreadPool& pool = pool_for(route.kind);
  response = co_await on_pool(pool, work);
  if (!response) co_return false;
  co_return co_await send(client, std::move(*response), keep_alive, head);
}

asio::awaitable<bool> HttpServer::Impl::drain_body(Client& client, HeaderParser& parser) {
  if (parser.is_done()) co_return true;
  http::request_parser<http::string_body> body(std::move(parser));
  body.body_limit(options.body_limit);
  client.expire_after(options.io_timeout_ms);
  const auto [ec, n] = co_await http::async_read(client.socket, client.buffer, body, kUseTuple);
  if (!ec) co_return true;
  ServerResponse bad = ec == http::error::body_limit
                           ? error_response(413, "too large", "this request takes no body of that size")
                           : error_response(400, "bad request", ec.message());
  co_await send_and_close(client, std::move(bad), false);
  co_return false;
}

asio::awaitable<std::optional<ServerResponse>> HttpServer::Impl::upload(Client& client, HeaderParser& parser,
                                                                        ServerRequest& request) {
  if (beast::iequals(parser.get()[http::field::expect], "100-continue")) {
    http::response<http::empty_body> continue_response(http::status::continue_, 11);
    client.expire_after(options.io_timeout_ms);
    const auto [ec, n] = co_await http::async_write(client.socket, continue_response, kUseTuple);
    if (ec) co_return std::nullopt;
  }
  auto opened = TempFile::create(options.upload_dir, "upload-");
  if (opened.has_error()) co_return error_response(opened.error());
  TempFile& file = *opened;
  http::request_parser<http::buffer_body> body(std::move(parser));
  body.body_limit(options.upload_limit);
  std::vector<char> piece(kPieceBytes);
  std::uint64_t offset = 0;
  while (!body.is_done()) {
    body.get().body().data = piece.data();
    body.get().body().size = piece.size();
    client.expire_after(options.io_timeout_ms);
    const auto [ec, n] = co_await http::async_read(client.socket, client.buffer, body, kUseTuple);
    if (ec && ec != http::error::need_buffer) {
      if (ec == http::error::body_limit) co_return error_response(413, "too large", "the body is too large");
      LOG_WARN("an upload broke off after {} bytes: {}", offset, ec.message());
      co_return std::nullopt;
    }
    const std::size_t got = piece.size() - body.get().body().size;
    const auto view = std::as_bytes(std::span(piece.data(), got));
    std::function<Result<void>()> write = [&file, view, offset] { return file.write_at(offset, view); };
    const auto written = co_await on_pool(quick, write);
    if (!written) co_return std::nullopt;
    if (written->has_error()) co_return error_response(written->error());
    offset += got;
  }
  request.upload_path = file.path();
  client.deadline.clear();
  std::function<ServerResponse()> work = [this, &request] { return handler->handle(request); };
  co_return co_await on_pool(slow, work);
}

asio::awaitable<bool> HttpServer::Impl::send(Client& client, ServerResponse response, bool keep_alive,
                                             bool head) {
  http::response<http::empty_body> out(static_cast<http::status>(response.status), 11);
  out.set(http::field::server, "sluice");
  out.set(http::field::content_type, response.content_type);
  for (const auto& [name, value] : response.headers) out.set(name, value);
  if (response.feed) keep_alive = false;
  out.keep_alive(keep_alive);
  if (response.feed)
    out.chunked(true);
  else
    out.content_length(response.stream ? response.stream->size : response.body.size());
  http::response_serializer<http::empty_body> serializer(out);
  client.expire_after(options.io_timeout_ms);
  const auto [ec, n] = co_await http::async_write_header(client.socket, serializer, kUseTuple);
  if (ec) co_return false;
  if (head) co_return keep_alive;
  if (response.feed) {
    co_await send_feed(client, response.feed);
    co_return false;
  }
  if (response.stream) {
    const bool sent = co_await send_stream(client, *response.stream);
    co_return sent&& keep_alive;
  }
  const auto text = asio::buffer(response.body);
  const auto [ec2, n2] = co_await asio::async_write(client.socket, text, kUseTuple);
  co_return !ec2 && keep_alive;
}

asio::awaitable<void> HttpServer::Impl::send_and_close(Client& client, ServerResponse response, bool head) {
  co_await send(client, std::move(response), false, head);
  error_code ec;
  client.socket.shutdown_send();
  std::vector<char> piece(64 * 1024);
  const auto buffer = asio::buffer(piece);
  client.expire_after(kLingerMs);
  while (!ec) {
    const auto [read_ec, n] = co_await client.socket.async_read_some(buffer, kUseTuple);
    ec = read_ec;
  }
}

asio::awaitable<bool> HttpServer::Impl::send_stream(Client& client, const HttpStream& body) {
  Bytes piece(kPieceBytes);
  for (std::uint64_t offset = 0; offset < body.size;) {
    const auto want = static_cast<std::size_t>(std::min<std::uint64_t>(piece.size(), body.size - offset));
    const ByteSpan span(piece.data(), want);
    std::function<Result<void>()> read = [&body, offset, span] { return body.read(offset, span); };
    const auto filled = co_await on_pool(quick, read);
    if (!filled) co_return false;
    if (filled->has_error()) {
      // The header promised more: the client sees the connection break, never a short file as whole.
      LOG_ERROR("sending a file broke off at byte {}: {}", offset, filled->error().to_string());
      co_return false;
    }
    client.expire_after(options.io_timeout_ms);
    const auto data = asio::buffer(piece.data(), want);
    const auto [ec, n] = co_await asio::async_write(client.socket, data, kUseTuple);
    if (ec) co_return false;
    offset += want;
  }
  co_return true;
}

asio::awaitable<void> HttpServer::Impl::send_feed(Client& client, std::shared_ptr<HttpFeed> feed) {
  const auto signal = std::make_shared<FeedSignal>(io);
  // The feed can outlive the io_context, so its callback must not own the timer.
  feed->start([this, weak = std::weak_ptr(signal), posted = std::make_shared<std::atomic<bool>>()] {
    if (weak.expired() || posted->exchange(true)) return;
    asio::post(io, [weak, posted] {
      *posted = false;
      if (const auto waiting = weak.lock()) {
        waiting->has_events = true;
        waiting->timer.cancel();
      }
    });
  });
  const std::function<std::optional<std::string>()> read = [feed] { return feed->read(); };
  for (;;) {
    signal->has_events = false;
    const auto piece = co_await on_pool(quick, read);
    if (!piece || !*piece) break;
    std::string text = **piece;
    if (text.empty() && !signal->has_events) {
      signal->timer.expires_after(std::chrono::milliseconds(options.feed_beat_ms));
      client.deadline.clear();
      co_await signal->timer.async_wait(kUseTuple);
      if (!signal->has_events) text = "\n";
    }
    if (text.empty()) continue;
    client.expire_after(options.io_timeout_ms);
    const auto chunk = http::make_chunk(asio::buffer(text));
    const auto [ec, n] = co_await asio::async_write(client.socket, chunk, kUseTuple);
    if (ec) co_return;
  }
  const auto end = http::make_chunk_last();
  co_await asio::async_write(client.socket, end, kUseTuple);
}

asio::awaitable<void> HttpServer::Impl::upgrade(Client& client,
                                                const std::function<void(Transport)>& accept) {
  http::response<http::empty_body> out(http::status::switching_protocols, 11);
  out.set(http::field::connection, "Upgrade");
  out.set(http::field::upgrade, options.upgrade_protocol);
  client.expire_after(options.io_timeout_ms);
  const auto [ec, n] = co_await http::async_write(client.socket, out, kUseTuple);
  if (ec) co_return;
  const auto early = client.buffer.data();
  accept(client.socket.release({static_cast<const std::byte*>(early.data()), early.size()}));
}

HttpServer::HttpServer(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}
HttpServer::~HttpServer() {
  impl_->stop();
}
void HttpServer::serve(HttpHandler& handler) {
  impl_->serve(handler);
}
void HttpServer::stop() {
  impl_->stop();
}
std::uint16_t HttpServer::port() const {
  return impl_->listener.port();
}

Result<std::unique_ptr<HttpServer>> HttpServer::bind(HttpServerOptions options) {
  auto impl = std::make_unique<Impl>(std::move(options));
  TRY(impl->listener.bind(impl->options.listen, "--listen"));
  return std::unique_ptr<HttpServer>(new HttpServer(std::move(impl)));
}

}  // namespace sluice::net
