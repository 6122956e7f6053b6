// The only translation unit with Beast's server side.
#include "net/http_server.h"

#include <fcntl.h>

#include <atomic>
#include <boost/asio.hpp>
#include <boost/beast/core.hpp>
#include <boost/beast/http.hpp>
#include <boost/url.hpp>
#include <thread>

#include "base/log.h"
#include "base/log_limiter.h"
#include "base/temp_file.h"
#include "net/socket/connection_table.h"
#include "net/socket/deadline.h"
#include "net/socket/listener.h"
#include "net/socket/local_user.h"
#include "net/socket/on_pool.h"

namespace sluice::net {
namespace {

namespace beast = boost::beast;
namespace http = beast::http;

constexpr char kTlsHandshake = 0x16;  // the first byte that a TLS client sends
constexpr std::size_t kPieceBytes = 256 * 1024;
constexpr int kLingerMs = 2'000;
constexpr int kIdleTimeoutMs = 60'000;
constexpr std::uint32_t kMaxHeaderBytes = 16 * 1024;
/// The limit of a connection's input buffer. Beast's parser has none for a chunk header or a trailer.
constexpr std::size_t kMaxInputBytes = 64 * 1024;

/// Network thread only, except `has_left`.
struct Client : std::enable_shared_from_this<Client> {
  Client(tcp::socket accepted, ConnectionTable& table)
      : socket(std::move(accepted)), slot(table, socket, address.address()) {
    peer.address = HostPort{address.address().to_string(), address.port()}.to_string();
  }
  void expire_after(int ms) { deadline.set(std::chrono::milliseconds(ms)); }

  /// Returns after `wakeup.cancel()`, or at `until`.
  asio::awaitable<void> wait(MonotonicTime until) {
    wakeup.expires_at(until);
    co_await wakeup.async_wait(kUseTuple);
  }

  // Only a read shows that the client has closed the connection. The server therefore keeps reading while a
  // handler runs. A client that fills the buffer meanwhile would hide its departure, so it counts as gone.
  void watch() {
    is_watched = true;
    if (buffer.size() == buffer.max_size()) has_left = true;
    if (has_left || std::exchange(is_reading, true)) return;
    socket.async_read_some(buffer.prepare(beast::read_size(buffer, kMaxInputBytes)),
                           [this, self = shared_from_this()](const error_code& error, std::size_t bytes) {
                             is_reading = false;
                             buffer.commit(bytes);
                             if (!socket.is_open() || (error && error != asio::error::operation_aborted))
                               has_left = true;
                             if (is_watched) watch();
                             wakeup.cancel();
                           });
  }
  asio::awaitable<void> stop_watching() {
    for (is_watched = false; is_reading;) {
      socket.cancel();
      co_await wait(MonotonicTime::max());
    }
  }

  Socket socket;
  const tcp::endpoint address = socket.peer();
  ConnectionTable::Slot slot;
  Deadline deadline{socket};
  asio::steady_timer wakeup{socket.get_executor()};
  beast::flat_buffer buffer{kMaxInputBytes};
  Peer peer;
  bool is_watched = false;
  bool is_reading = false;
  bool has_events = false;  ///< its feed has called since the last read
  std::atomic<bool> has_left{false};
};

/// The threads for one kind of request. Requests wait here instead of in the pool's queue, from which one
/// could not be removed when its client leaves. Network thread only.
struct Workers {
  Workers(const char* name, std::size_t threads) : pool(name, threads), idle(threads) {}

  /// Returns nullopt if the client leaves before a thread is free. `work` must not throw.
  template <class T>
  asio::awaitable<std::optional<T>> run(Client& client, std::function<T()> work) {
    client.deadline.clear();
    client.watch();
    const bool must_wait = idle == 0;
    const auto place = waiting.insert(waiting.end(), &client);
    while (idle == 0 && !client.has_left) co_await client.wait(MonotonicTime::max());
    waiting.erase(place);
    if (must_wait && client.has_left) co_return std::nullopt;
    --idle;
    std::optional<T> result = co_await on_pool(pool, std::move(work));
    ++idle;
    for (Client* const next : waiting) next->wakeup.cancel();
    co_return result;
  }

  ThreadPool pool;
  std::size_t idle;
  std::list<Client*> waiting;  ///< oldest first
};

/// Exists while a request that needed a credential runs, or its upgraded connection is open.
struct Admission {
  UniqueFd socket;  ///< a duplicate, which stays valid whichever thread owns the connection
  std::function<bool()> is_still_allowed;
};

ServerResponse internal_error(const std::exception& failure) {
  LOG_ERROR("an API request failed: {}", failure.what());
  return error_response(make_error(Errc::internal, "the request failed unexpectedly; see the node's log"));
}

bool wants_upgrade(const http::fields& header) {
  http::token_list connection{header[http::field::connection]};
  return connection.exists("upgrade") && beast::iequals(header[http::field::upgrade], "sluice");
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

struct HttpServer::Impl {
  explicit Impl(HttpServerOptions o) : options(std::move(o)) {}

  void serve(HttpHandler& h);
  void stop();
  void recheck_access();

  asio::awaitable<void> connection(tcp::socket socket);
  // Performs the handshake if the client begins with one. False: the connection has failed.
  asio::awaitable<bool> accept_tls(Client& client);
  using HeaderParser = http::request_parser<http::empty_body>;
  // True: the connection can take another request.
  asio::awaitable<bool> one_request(Client& client, bool first);
  Route route(Client& client, const ServerRequest& request);
  // Both return nullopt if the client has left.
  asio::awaitable<std::optional<ServerResponse>> handle(Client& client, Route& route,
                                                        const ServerRequest& request);
  asio::awaitable<std::optional<ServerResponse>> upload(Client& client, HeaderParser& parser, Route& route,
                                                        ServerRequest& request,
                                                        std::optional<TempFile>& file);
  // Closing a long temporary file can block, so a pool thread does it.
  template <class T>
  asio::awaitable<void> close_file(std::optional<T>& owner) {
    std::function<void()> close = [&owner] { owner.reset(); };
    if (owner) co_await on_pool(transfer.pool, close);
  }
  asio::awaitable<bool> read_body(Client& client, HeaderParser& parser, std::string& out);
  asio::awaitable<bool> send(Client& client, ServerResponse response, bool keep_alive, bool head);
  asio::awaitable<bool> send_stream(Client& client, const HttpStream& body);
  asio::awaitable<void> send_feed(Client& client, std::shared_ptr<HttpFeed> feed);
  asio::awaitable<void> upgrade(Client& client, const ServerResponse& response,
                                std::shared_ptr<Admission> admission);
  // Sends the last answer on this connection while the peer may still be sending: closing at once would reset
  // the connection and the answer could be lost on the way.
  asio::awaitable<void> send_and_close(Client& client, ServerResponse response, bool head);

  void log_refusal(const Client& client, const std::string& reason);
  Workers& workers_for(RouteKind kind);

  HttpServerOptions options;
  HttpHandler* handler = nullptr;
  bool stopping = false;                                 // network thread
  std::list<std::weak_ptr<Admission>> admissions;        // network thread
  ConnectionTable connections{options.max_connections};  // network thread; outlives the coroutines
  LogLimiter refusals;                                   // network thread
  asio::io_context io{1};
  Listener listener{io};
  Workers probe{"http-probe", 2};
  Workers control{"http-control", options.control_threads};
  Workers quick{"http", 2};
  Workers remote{"http-remote", 2};
  Workers slow{"http-slow", 3};
  Workers transfer{"http-transfer", 2};  // reads and writes the pieces of long bodies and feeds
  std::thread thread;
  bool stopped = false;
};

void HttpServer::Impl::serve(HttpHandler& h) {
  handler = &h;
  listener.start([this](tcp::socket socket) { return connection(std::move(socket)); });
  thread = std::thread([this] { io.run(); });
}

// The thread ends when every coroutine has, so no feed or handler outlives this call.
void HttpServer::Impl::stop() {
  if (std::exchange(stopped, true)) return;
  if (!thread.joinable()) return listener.close();
  asio::post(io, [this] {
    stopping = true;
    listener.close();
    connections.close_all();
  });
  thread.join();
}

// I16
void HttpServer::Impl::recheck_access() {
  for (const auto& entry : admissions) {
    const auto admission = entry.lock();
    if (admission == nullptr || admission->is_still_allowed()) continue;
    LOG_WARN("closing a connection whose credential has been removed or has other rights now");
    ::shutdown(admission->socket.get(), SHUT_RDWR);
  }
}

Workers& HttpServer::Impl::workers_for(RouteKind kind) {
  CHECK(kind != RouteKind::reply);
  if (kind == RouteKind::probe) return probe;
  if (kind == RouteKind::control) return control;
  if (kind == RouteKind::quick) return quick;
  return kind == RouteKind::remote ? remote : slow;
}

void HttpServer::Impl::log_refusal(const Client& client, const std::string& reason) {
  const std::string message = client.address.address().to_string() + ": " + reason;
  if (refusals.admits(message)) LOG_WARN("refused a client at {}", message);
}

asio::awaitable<void> HttpServer::Impl::connection(tcp::socket socket) {
  if (stopping) co_return;
  const auto owner = std::make_shared<Client>(std::move(socket), connections);
  Client& client = *owner;
  if (!client.slot.admitted()) {
    log_refusal(client, fmt::format("{} other clients have requests in progress", options.max_connections));
    co_return;
  }
  if (options.identifies_local_users)
    client.peer.local_user = options.unix_socket.empty() ? local_user(client.socket) : ::geteuid();
  bool again = true;
  if (options.tls) again = co_await accept_tls(client);
  for (bool first = true; again && !client.has_left; first = false) {
    again = co_await one_request(client, first);
    client.slot.set_evictable(true);
  }
  client.socket.shutdown_send();
  client.socket.close();  // ends the read of Client::watch()
}

asio::awaitable<bool> HttpServer::Impl::accept_tls(Client& client) {
  client.expire_after(options.header_timeout_ms);
  // A wait for readability could end without data, so this reads the first byte, without consuming it.
  char first = 0;
  const auto [closed, peeked] = co_await client.socket.tcp_socket().async_receive(
      asio::buffer(&first, 1), tcp::socket::message_peek, kUseTuple);
  if (closed || first != kTlsHandshake) co_return !closed;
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
  parser.header_limit(kMaxHeaderBytes);
  parser.body_limit(boost::none);  // depends on the route
  client.expire_after(first || client.buffer.size() > 0 ? options.header_timeout_ms : kIdleTimeoutMs);
  const auto [ec, n] = co_await http::async_read_header(client.socket, client.buffer, parser, kUseTuple);
  if (ec == http::error::end_of_stream || ec == asio::error::connection_reset || !client.socket.is_open())
    co_return false;
  if (ec) {
    if (!options.tls && client.buffer.size() > 0 &&
        *static_cast<const char*>(client.buffer.data().data()) == kTlsHandshake)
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
  request.cancelled = [&client] { return client.has_left.load(); };
  Route route = this->route(client, request);
  // Only a new connection can present another certificate.
  const bool keep_alive = header.keep_alive() && route.response.status != 401;
  std::shared_ptr<Admission> admission;
  if (route.is_still_allowed) {
    UniqueFd duplicate(::fcntl(client.socket.tcp_socket().native_handle(), F_DUPFD_CLOEXEC, 0));
    if (!duplicate) co_return false;
    admission = std::make_shared<Admission>(Admission{std::move(duplicate), route.is_still_allowed});
    admissions.remove_if([](const auto& entry) { return entry.expired(); });
    admissions.push_back(admission);
  }
  if (route.response.upgrade) {
    if (wants_upgrade(header)) {
      co_await upgrade(client, route.response, std::move(admission));
      co_return false;
    }
    route.response = error_response(426, "upgrade required", "this address needs 'Upgrade: sluice'");
    route.response.headers["Upgrade"] = "sluice";
  }
  const bool uploads = route.kind == RouteKind::upload;
  bool is_body_read = parser.is_done();
  std::optional<ServerResponse> response;
  if (route.kind == RouteKind::reply) {
    response = std::move(route.response);
  } else if (parser.content_length().value_or(0) > (uploads ? options.upload_limit : options.body_limit)) {
    response = error_response(413, "too large", "this request takes no body of that size");
  } else if (uploads) {
    std::optional<TempFile> file;
    response = co_await upload(client, parser, route, request, file);
    co_await close_file(file);
    is_body_read = !request.upload_path.empty();
  } else {
    is_body_read = co_await read_body(client, parser, request.body);
    if (is_body_read) response = co_await handle(client, route, request);
  }
  if (!response) co_return false;
  if (is_body_read) co_return co_await send(client, std::move(*response), keep_alive, head);
  co_await send_and_close(client, std::move(*response), head);
  co_return false;
}

Route HttpServer::Impl::route(Client& client, const ServerRequest& request) {
  try {
    Route route = handler->route(request);
    client.slot.set_evictable(!route.is_trusted);
    if (route.response.status == 401 || route.response.status == 403)
      log_refusal(client, route.response.headers["Sluice-Error"]);
    return route;
  } catch (const std::exception& failure) {
    return {RouteKind::reply, internal_error(failure)};
  }
}

asio::awaitable<std::optional<ServerResponse>> HttpServer::Impl::handle(Client& client, Route& route,
                                                                        const ServerRequest& request) {
  std::function<ServerResponse()> work = [&route, &request] {
    try {
      return std::exchange(route.handle, nullptr)(request);  // its captures may be slow to destroy
    } catch (const std::exception& failure) {
      return internal_error(failure);
    }
  };
  std::optional<ServerResponse> response = co_await workers_for(route.kind).run(client, work);
  co_await client.stop_watching();
  co_return response;
}

asio::awaitable<bool> HttpServer::Impl::read_body(Client& client, HeaderParser& parser, std::string& out) {
  if (parser.is_done()) co_return true;
  http::request_parser<http::string_body> body(std::move(parser));
  body.body_limit(options.body_limit);
  client.expire_after(options.io_timeout_ms);
  const auto [ec, n] = co_await http::async_read(client.socket, client.buffer, body, kUseTuple);
  out = std::move(body.get().body());
  if (!ec) co_return true;
  ServerResponse bad = ec == http::error::body_limit
                           ? error_response(413, "too large", "this request takes no body of that size")
                           : error_response(400, "bad request", ec.message());
  co_await send_and_close(client, std::move(bad), false);
  co_return false;
}

asio::awaitable<std::optional<ServerResponse>> HttpServer::Impl::upload(Client& client, HeaderParser& parser,
                                                                        Route& route, ServerRequest& request,
                                                                        std::optional<TempFile>& file) {
  if (beast::iequals(parser.get()[http::field::expect], "100-continue")) {
    http::response<http::empty_body> continue_response(http::status::continue_, 11);
    client.expire_after(options.io_timeout_ms);
    const auto [ec, n] = co_await http::async_write(client.socket, continue_response, kUseTuple);
    if (ec) co_return std::nullopt;
  }
  client.buffer.reserve(kMaxInputBytes);
  http::request_parser<http::buffer_body> body(std::move(parser));
  body.body_limit(options.upload_limit);
  std::vector<char> piece(kPieceBytes);
  std::uint64_t offset = 0;
  do {
    body.get().body().data = piece.data();
    body.get().body().size = piece.size();
    client.expire_after(options.io_timeout_ms);
    const auto [ec, n] = co_await http::async_read(client.socket, client.buffer, body, kUseTuple);
    if (ec && ec != http::error::need_buffer) {
      if (ec == http::error::body_limit) co_return error_response(413, "too large", "the body is too large");
      if (ec == http::error::buffer_overflow) co_return error_response(400, "bad request", ec.message());
      LOG_WARN("an upload broke off after {} bytes: {}", offset, ec.message());
      co_return std::nullopt;
    }
    const std::size_t got = piece.size() - body.get().body().size;
    const auto view = std::as_bytes(std::span(piece.data(), got));
    std::function<Result<void>()> write = [this, &file, view, offset]() -> Result<void> {
      if (!file) {
        TRY_ASSIGN(TempFile created, TempFile::create(options.upload_dir, "upload-"));
        file.emplace(std::move(created));
      }
      return file->write_at(offset, view);
    };
    client.deadline.clear();
    const Result<void> written = co_await on_pool(transfer.pool, write);
    if (written.has_error()) co_return error_response(written.error());
    offset += got;
  } while (!body.is_done());
  request.upload_path = file->path();
  co_return co_await handle(client, route, request);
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
  bool sent = !ec;
  if (sent && !head) {
    if (response.feed) {
      co_await send_feed(client, response.feed);
    } else if (response.stream) {
      sent = co_await send_stream(client, *response.stream);
    } else {
      const auto text = asio::buffer(response.body);
      const auto [write_error, bytes] = co_await asio::async_write(client.socket, text, kUseTuple);
      sent = !write_error;
    }
  }
  co_await close_file(response.stream);
  keep_alive = keep_alive && sent;
  co_return keep_alive;
}

asio::awaitable<void> HttpServer::Impl::send_and_close(Client& client, ServerResponse response, bool head) {
  co_await send(client, std::move(response), false, head);
  error_code ec;
  client.socket.shutdown_send();
  std::vector<char> piece(4096);
  const auto buffer = asio::buffer(piece);
  client.expire_after(kLingerMs);
  while (!ec && !client.has_left) {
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
    client.deadline.clear();
    const Result<void> filled = co_await on_pool(transfer.pool, read);
    if (filled.has_error()) {
      // The header promised more: the client sees the connection break, never a short file as whole.
      LOG_ERROR("sending a file broke off at byte {}: {}", offset, filled.error().to_string());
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
  // Another thread may call this after the connection has ended, so it must not own the client.
  feed->start([this, weak = client.weak_from_this(), posted = std::make_shared<std::atomic<bool>>()] {
    if (weak.expired() || posted->exchange(true)) return;
    asio::post(io, [weak, posted] {
      *posted = false;
      if (const auto waiting = weak.lock()) {
        waiting->has_events = true;
        waiting->wakeup.cancel();
      }
    });
  });
  const std::function<std::optional<std::string>()> read = [feed]() -> std::optional<std::string> {
    try {
      return feed->read();
    } catch (const std::exception& failure) {
      internal_error(failure);
      return std::nullopt;
    }
  };
  while (!client.has_left) {
    client.has_events = false;
    const auto piece = co_await transfer.run(client, read);
    if (!piece || !*piece) break;
    std::string text = **piece;
    if (text.empty() && !client.has_events && !client.has_left) {
      const MonotonicTime beat = deadline_in(std::chrono::milliseconds(options.feed_beat_ms));
      co_await client.wait(beat);
      if (!client.has_events) text = "\n";
    }
    if (text.empty()) continue;
    client.expire_after(options.io_timeout_ms);
    const auto chunk = http::make_chunk(asio::buffer(text));
    const auto [ec, n] = co_await asio::async_write(client.socket, chunk, kUseTuple);
    if (ec) co_return;
  }
  const auto end = http::make_chunk_last();
  client.expire_after(options.io_timeout_ms);
  co_await asio::async_write(client.socket, end, kUseTuple);
}

asio::awaitable<void> HttpServer::Impl::upgrade(Client& client, const ServerResponse& response,
                                                std::shared_ptr<Admission> admission) {
  http::response<http::empty_body> out(http::status::switching_protocols, 11);
  out.set(http::field::connection, "Upgrade");
  out.set(http::field::upgrade, "sluice");
  client.expire_after(options.io_timeout_ms);
  const auto [ec, n] = co_await http::async_write(client.socket, out, kUseTuple);
  if (ec) co_return;
  const auto early = client.buffer.data();
  Transport transport = client.socket.release({static_cast<const std::byte*>(early.data()), early.size()});
  transport.admission = std::move(admission);
  response.upgrade(std::move(transport));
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
void HttpServer::recheck_access() {
  asio::post(impl_->io, [impl = impl_.get()] { impl->recheck_access(); });
}
std::uint16_t HttpServer::port() const {
  return impl_->listener.port();
}

Result<std::unique_ptr<HttpServer>> HttpServer::bind(HttpServerOptions options) {
  auto impl = std::make_unique<Impl>(std::move(options));
  const std::string& path = impl->options.unix_socket;
  TRY(path.empty() ? impl->listener.bind(impl->options.listen, "--listen") : impl->listener.bind(path));
  return std::unique_ptr<HttpServer>(new HttpServer(std::move(impl)));
}

}  // namespace sluice::net
