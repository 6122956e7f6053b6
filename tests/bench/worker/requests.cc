// The requests command: HTTP load for web_app.cc, from one thread. Each connection has one request in flight.
#include <arpa/inet.h>
#include <poll.h>
#include <sys/socket.h>

#include <array>
#include <cctype>
#include <cstdlib>
#include <optional>
#include <set>
#include <utility>

#include "worker.h"

namespace sluice::bench {
namespace {

constexpr int kResponseTimeoutMs = 60'000;

std::string request_of(const Arguments& arguments) {
  const std::string rest = " / HTTP/1.1\r\nHost: " + arguments.text("host") + "\r\n";
  const std::uint64_t size = arguments.number_or("body", 0);
  if (size == 0) return "GET" + rest + "\r\n";
  const std::string body = std::string(body_of(1, size)) + "&end";
  return "POST" + rest + "Content-Length: " + std::to_string(body.size()) + "\r\n\r\n" + body;
}

int connect_to(const Arguments& arguments) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(static_cast<std::uint16_t>(arguments.number("port")));
  const int socket = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (socket < 0 || ::inet_pton(AF_INET, arguments.text("host").c_str(), &address.sin_addr) != 1 ||
      ::connect(socket, reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0) {
    fail("cannot connect to " + arguments.text("host") + ":" + arguments.text("port"));
  }
  return socket;
}

/// Returns the body once `response` is complete. Fails unless the status is 200.
std::optional<std::string> complete_body(const std::string& response) {
  constexpr std::string_view kHeadEnd = "\r\n\r\n";
  constexpr std::string_view kLength = "\r\ncontent-length:";
  const std::size_t head_size = response.find(kHeadEnd);
  if (head_size == std::string::npos) return std::nullopt;
  std::string head = response.substr(0, head_size);
  for (char& c : head) c = static_cast<char>(std::tolower(static_cast<unsigned char>(c)));
  const std::size_t length_at = head.find(kLength);
  if (!head.starts_with("http/1.1 200") || length_at == std::string::npos)
    fail("the response is " + response);
  std::string body = response.substr(head_size + kHeadEnd.size());
  if (body.size() < std::strtoull(&head[length_at + kLength.size()], nullptr, 10)) return std::nullopt;
  return body;
}

/// Its connections stay open until the process exits.
class Clients {
 public:
  explicit Clients(const Arguments& arguments)
      : request_(request_of(arguments)), responses_(arguments.number("connections")) {
    while (sockets_.size() < responses_.size())
      sockets_.push_back({.fd = connect_to(arguments), .events = POLLIN, .revents = 0});
  }

  /// Sends requests until `until_ns`, at least one on each connection, and waits for all responses.
  void run(std::uint64_t until_ns) {
    for (const pollfd& socket : sockets_) send_request(socket.fd);
    for (std::size_t in_flight = sockets_.size(); in_flight > 0;) {
      if (::poll(sockets_.data(), sockets_.size(), kResponseTimeoutMs) <= 0) fail("no response arrives");
      for (std::size_t i = 0; i < sockets_.size(); ++i) {
        if (sockets_[i].revents == 0 || !receive(sockets_[i].fd, responses_[i])) continue;
        if (now_ns() < until_ns)
          send_request(sockets_[i].fd);
        else
          --in_flight;
      }
    }
  }

  /// The bodies of all responses so far.
  const std::vector<std::string>& bodies() const { return bodies_; }

 private:
  void send_request(int socket) const {
    if (std::cmp_not_equal(::send(socket, request_.data(), request_.size(), MSG_NOSIGNAL), request_.size()))
      fail("cannot send a request");
  }

  /// Returns true if that has completed a response.
  bool receive(int socket, std::string& response) {
    const ssize_t size = ::recv(socket, buffer_.data(), buffer_.size(), 0);
    if (size <= 0) fail("the server has closed a connection");
    response.append(buffer_.data(), static_cast<std::size_t>(size));
    std::optional<std::string> body = complete_body(response);
    if (!body) return false;
    bodies_.push_back(std::move(*body));
    response.clear();
    return true;
  }

  const std::string request_;
  std::vector<std::string> responses_;  // what has arrived on each of sockets_
  std::vector<pollfd> sockets_;
  std::vector<std::string> bodies_;
  std::array<char, 4096> buffer_{};
};

}  // namespace

void run_requests(const Arguments& arguments) {
  const std::uint64_t budget_ns = arguments.seconds_ns();
  Clients clients(arguments);
  clients.run(now_ns() + budget_ns / 10);
  const std::uint64_t warm_up = clients.bodies().size();

  wait_for_go();
  const std::uint64_t start = now_ns();
  clients.run(start + budget_ns);
  const std::uint64_t end = now_ns();
  const std::uint64_t responses = clients.bodies().size();
  const std::set<std::string> distinct(clients.bodies().begin(), clients.bodies().end());
  Report report;
  report.add("ops", responses - warm_up).add("start_ns", start).add("end_ns", end);
  report.add("responses", responses).add("distinct_bodies", static_cast<std::uint64_t>(distinct.size()));
  finish(report.add("last_body", clients.bodies().back()));
}

}  // namespace sluice::bench
