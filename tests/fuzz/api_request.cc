// Sends arbitrary bytes to the API's HTTP server, which must close the connection after the input ends.
#include <netinet/in.h>
#include <sys/socket.h>

#include <array>

#include "base/check.h"
#include "base/os.h"
#include "net/http_server.h"
#include "tests/support/temp_dir.h"

using namespace sluice;
using namespace sluice::net;

namespace {

/// The request's method chooses the kind of route.
class Server final : public HttpHandler {
 public:
  Server() {
    HttpServerOptions options;
    options.listen = {"127.0.0.1", 0};
    options.upload_dir = uploads_.path();
    options.upload_limit = 1024;
    server_ = std::move(HttpServer::bind(options).value());
    server_->serve(*this);
  }
  std::uint16_t port() const { return server_->port(); }

  Route route(const ServerRequest& request) override {
    Route route{RouteKind::reply, handle(request), handle};
    if (request.method == "GET") route.response.upgrade = [](Transport) {};
    if (request.method == "PUT") route.kind = RouteKind::upload;
    if (request.method == "POST") route.kind = RouteKind::quick;
    return route;
  }
  static ServerResponse handle(const ServerRequest& request) {
    return error_response(404, "not found", request.path.empty() ? request.host : request.path.back());
  }

 private:
  test::TempDir uploads_;
  std::unique_ptr<HttpServer> server_;
};

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  static Server server;
  const UniqueFd client(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const sockaddr_in address{AF_INET, htons(server.port()), {htonl(INADDR_LOOPBACK)}, {}};
  const timeval limit{20, 0};
  ::setsockopt(client.get(), SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit);
  CHECK(::connect(client.get(), reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0);
  ::send(client.get(), data, size, MSG_NOSIGNAL);
  ::shutdown(client.get(), SHUT_WR);
  std::array<char, 4096> response{};
  for (ssize_t received = 1; received > 0 || (received < 0 && errno == EINTR);) {
    received = ::recv(client.get(), response.data(), response.size(), 0);
    CHECK(received >= 0 || errno != EAGAIN);
  }
  return 0;
}
