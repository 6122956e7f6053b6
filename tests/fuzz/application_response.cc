// Runs the proxy in front of an application that answers a request with arbitrary bytes. The client has
// pipelined a second request. It must receive that request's own response, or the end of the connection.
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>

#include <array>

#include "base/check.h"
#include "net/proxy.h"
#include "net/proxy/message_parser.h"
#include "tests/fuzz/fuzz_input.h"
#include "tests/support/temp_dir.h"

using namespace sluice;
using namespace sluice::net;

namespace {

sockaddr_in loopback(std::uint16_t port) {
  return {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {}};
}

/// A primary with its proxy, and the application's listening socket.
struct Primary final : ProxyNode {
  Primary() {
    sockaddr_in address = loopback(0);
    socklen_t size = sizeof address;
    auto* const generic = reinterpret_cast<sockaddr*>(&address);
    CHECK(::bind(application.get(), generic, size) == 0 && ::listen(application.get(), 8) == 0);
    CHECK(::getsockname(application.get(), generic, &size) == 0);
    ProxyOptions options;
    options.listen = {"127.0.0.1", 0};
    options.target = {"127.0.0.1", ntohs(address.sin_port)};
    proxy = std::move(Proxy::bind(options, spool.path()).value());
    proxy->serve(*this);
  }
  bool is_leading() const override { return true; }
  Upstream upstream() const override { return {}; }
  Watermark watermark() const override { return {}; }
  Watermark issue_watermark() override { return {}; }
  Credentials credentials() const override { return {}; }

  const UniqueFd application{::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)};
  test::TempDir spool;
  std::unique_ptr<Proxy> proxy;
};

/// Returns false at the end of the connection.
bool receive(int fd, std::string& text) {
  std::array<char, 4096> piece{};
  const ssize_t size = TEMP_FAILURE_RETRY(::recv(fd, piece.data(), piece.size(), 0));
  if (size > 0) text.append(piece.data(), static_cast<std::size_t>(size));
  return size > 0;
}

void answer_request(int listener, std::string_view first_response) {
  const UniqueFd connection(::accept4(listener, nullptr, nullptr, SOCK_CLOEXEC));
  std::string request;
  while (!request.ends_with("\r\n\r\n")) CHECK(receive(connection.get(), request));
  const std::string_view response = request.starts_with("GET /second")
                                        ? "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecond"
                                        : first_response;
  ::send(connection.get(), response.data(), response.size(), MSG_NOSIGNAL);
}

/// Removes the next final response from `input`, and returns its body; nullopt if it is incomplete.
std::optional<std::string> take_response(std::string_view& input, MessageParser::Kind kind) {
  MessageParser parser;
  do {
    const Result<std::size_t> size = parser.parse_head(kind, input);
    if (size.has_error() && size.error().code == Errc::too_large)
      return std::nullopt;  // with the added fields
    if (size.value() == 0) return std::nullopt;
    input.remove_prefix(*size);
  } while (parser.head().status < 200);
  std::string body;
  input.remove_prefix(parser.parse_body(input, MessageParser::Encoding::identity, body).value());
  return parser.is_done() ? std::optional(body) : std::nullopt;
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  using Kind = MessageParser::Kind;
  static const Primary primary;
  fuzz::Input in(data, std::min<std::size_t>(size, 16 * 1024));  // fits in a socket's buffer
  const std::string method = std::array{"GET", "HEAD", "POST"}[in.byte() % 3U];
  const UniqueFd client(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const sockaddr_in address = loopback(primary.proxy->port());
  CHECK(::connect(client.get(), reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0);
  const std::string requests =
      method +
      " /first HTTP/1.1\r\nHost: a\r\n\r\nGET /second HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
  ::send(client.get(), requests.data(), requests.size(), MSG_NOSIGNAL);

  std::string received;
  for (bool is_open = true; is_open;) {
    std::array<pollfd, 2> sockets{{{client.get(), POLLIN, 0}, {primary.application.get(), POLLIN, 0}}};
    CHECK(TEMP_FAILURE_RETRY(::poll(sockets.data(), sockets.size(), 60'000)) > 0);
    if (sockets[1].revents != 0) answer_request(primary.application.get(), as_text(in.rest()));
    if (sockets[0].revents != 0) is_open = receive(client.get(), received);
  }
  std::string_view input = received;
  if (!take_response(input, method == "HEAD" ? Kind::response_to_head : Kind::response)) return 0;
  CHECK(take_response(input, Kind::response) == "second" && input.empty());
  return 0;
}
