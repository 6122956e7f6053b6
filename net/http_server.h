// The HTTP/1.1 server for a node's port. An HttpHandler gives requests their meaning. One thread serves all
// sockets; handlers and file I/O run on thread pools. A malformed request gets status 400 and closes the
// connection.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/bytes.h"
#include "base/errors.h"
#include "net/tls/tls_context.h"
#include "net/tls/transport.h"
#include "net/url/url.h"

namespace sluice::net {

/// The client at the other end of a connection.
struct Peer {
  std::string address;  ///< host:port
  /// The user of a client on loopback, if HttpServerOptions::identifies_local_users is set.
  std::optional<std::uint32_t> local_user;
  bool uses_tls = false;
  /// See peer_certificate().
  Result<std::optional<Certificate>> certificate = std::optional<Certificate>();
};

struct ServerRequest {
  Peer peer;
  std::string method;
  std::vector<std::string> path;  ///< percent-decoded segments: /v1/databases/a%2Fb -> v1, databases, a/b
  std::map<std::string, std::string> query;  ///< percent-decoded
  std::string authorization;                 ///< the header, as sent
  std::string host;                          ///< the header, as sent
  std::optional<std::string> origin;         ///< the header, as sent
  std::string body;                          ///< set for Route::handle, except on upload routes
  std::string upload_path;  ///< upload routes: the file with the body; the server removes it afterwards
  /// Becomes true when the client leaves or the server stops: long work should end. Thread-safe.
  std::function<bool()> cancelled;

  /// The value of a query parameter, or empty.
  std::string parameter(const std::string& name) const { return query.contains(name) ? query.at(name) : ""; }
};

/// A body that is read in pieces on a pool thread, e.g. from a file.
struct HttpStream {
  std::uint64_t size = 0;
  /// Fills `out` (all of it: never asked beyond size) from `offset`.
  std::function<Result<void>(std::uint64_t offset, ByteSpan out)> read;
};

/// A chunked body that continues until the client disconnects.
class HttpFeed {
 public:
  virtual ~HttpFeed() = default;
  /// Called once, before read(). The feed calls `wake`, from any thread, when it has new data.
  virtual void start(std::function<void()> wake) = 0;
  /// Returns the available data, possibly empty, or nullopt at the end. Calls run on a pool thread, one at a
  /// time, and repeat until the result is empty.
  virtual std::optional<std::string> read() = 0;
};

struct ServerResponse {
  unsigned status = 200;
  std::string content_type = "application/json";
  std::string body;
  std::optional<HttpStream> stream;  ///< instead of body
  std::shared_ptr<HttpFeed> feed;    ///< instead of either
  std::map<std::string, std::string> headers;
  /// If set, the server answers 101 instead, and passes the connection to this on the network thread.
  std::function<void(Transport)> upgrade;
};

/// {"code":…,"message":…}, with the status that belongs to the code. The header Sluice-Error repeats the
/// start of the message for clients that read no body.
ServerResponse error_response(const Error& error);
ServerResponse error_response(unsigned status, std::string_view code, std::string_view message);
/// The table Errc -> HTTP status.
unsigned http_status(Errc code);

/// The threads that run a request. Requests of one kind never wait for those of another, except that an
/// upload counts as slow.
enum class RouteKind {
  reply,    ///< none: send Route::response at once
  probe,    ///< takes short locks, and does no I/O
  control,  ///< changes the cluster, and may wait for it; there are enough threads for all such requests
  quick,    ///< short file I/O
  remote,   ///< waits for quick requests on other nodes
  slow,     ///< long work
  upload,   ///< long work, after the body has gone to a temporary file
};
struct Route {
  RouteKind kind = RouteKind::reply;
  ServerResponse response{};
  /// For the other kinds. May block. An exception becomes status 500. It does not run if the client leaves
  /// while the request waits for a thread.
  std::function<ServerResponse(const ServerRequest&)> handle{};
  /// If false, the server may close the connection during the request to make room for another.
  bool is_trusted = true;
  /// Set if the request needed a credential; see HttpServer::recheck_access(). Must not block.
  std::function<bool()> is_still_allowed{};
};

class HttpHandler {
 public:
  virtual ~HttpHandler() = default;
  /// Decides by the header alone; on the network thread: must not block. An exception becomes status 500.
  virtual Route route(const ServerRequest& request) = 0;
};

struct HttpServerOptions {
  HostPort listen;
  /// If set, the server listens at this path instead. It replaces any socket there, and only this user and
  /// root can connect.
  std::string unix_socket;
  /// If set, the port accepts TLS as well as plain HTTP. Called for each connection.
  std::function<std::shared_ptr<const TlsContext>()> tls;
  bool identifies_local_users = false;
  std::string upload_dir;
  int header_timeout_ms = 10'000;
  int io_timeout_ms = 30'000;
  int feed_beat_ms = 15'000;  ///< an idle feed sends an empty line to detect a closed connection
  std::size_t body_limit = 64 * 1024;
  std::uint64_t upload_limit = std::uint64_t{1} << 40;
  std::size_t max_connections = 256;  ///< further ones replace idle and untrusted connections
  std::size_t control_threads = 64;   ///< for RouteKind::control; they start on demand
};

/// Thread-safe.
class HttpServer {
 public:
  /// Binds and listens; connections wait until serve(). Errc::in_use: names the address;
  /// Errc::unavailable: the host does not resolve to an address of this machine, or not yet.
  static Result<std::unique_ptr<HttpServer>> bind(HttpServerOptions options);
  ~HttpServer();

  /// `handler` outlives stop().
  void serve(HttpHandler& handler);
  /// The bound port, which the kernel chose if the options said 0.
  std::uint16_t port() const;
  /// Soon ends each running request and each upgraded connection whose Route::is_still_allowed returns false.
  void recheck_access();
  /// Closes the port and all connections, cancels and waits for handlers, and destroys their responses.
  /// Idempotent.
  void stop();

 private:
  struct Impl;
  explicit HttpServer(std::unique_ptr<Impl> impl);
  std::unique_ptr<Impl> impl_;
};

}  // namespace sluice::net
