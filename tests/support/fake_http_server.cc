#include "tests/support/fake_http_server.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cctype>
#include <charconv>

#include "base/check.h"

namespace sluice::testing {
namespace {

using std::chrono::milliseconds;

std::string decode(std::string_view text) {
  std::string result;
  for (std::size_t i = 0; i < text.size(); ++i) {
    unsigned value = 0;
    if (text[i] == '%' && i + 2 < text.size() &&
        std::from_chars(text.data() + i + 1, text.data() + i + 3, value, 16).ptr == text.data() + i + 3) {
      result += static_cast<char>(value);
      i += 2;
    } else {
      result += text[i] == '+' ? ' ' : text[i];
    }
  }
  return result;
}

void parse_target(std::string_view target, FakeRequest& request) {
  const std::size_t mark = target.find('?');
  request.path = decode(target.substr(0, mark));
  if (mark == std::string_view::npos) return;
  target.remove_prefix(mark + 1);
  while (!target.empty()) {
    const std::string_view pair = target.substr(0, target.find('&'));
    target.remove_prefix(std::min(target.size(), pair.size() + 1));
    const std::size_t equals = pair.find('=');
    request.query[decode(pair.substr(0, equals))] =
        equals == std::string_view::npos ? "" : decode(pair.substr(equals + 1));
  }
}

/// Appends received bytes to `buffer`. Returns false at the end of the stream.
bool receive(int fd, std::string& buffer) {
  std::array<char, 16384> piece;
  const ssize_t n = ::recv(fd, piece.data(), piece.size(), 0);
  if (n <= 0) return false;
  buffer.append(piece.data(), static_cast<std::size_t>(n));
  return true;
}

/// One request from the front of `buffer`, reading more as needed.
bool read_request(int fd, std::string& buffer, FakeRequest& request) {
  std::size_t end;
  while ((end = buffer.find("\r\n\r\n")) == std::string::npos)
    if (!receive(fd, buffer)) return false;
  std::string_view head(buffer.data(), end + 2);
  const std::string_view first = head.substr(0, head.find("\r\n"));
  const std::size_t space = first.find(' ');
  const std::size_t second = first.rfind(' ');
  if (space == std::string_view::npos || second <= space) return false;
  request.method = first.substr(0, space);
  parse_target(first.substr(space + 1, second - space - 1), request);
  for (head.remove_prefix(first.size() + 2); !head.empty();) {
    const std::string_view line = head.substr(0, head.find("\r\n"));
    head.remove_prefix(line.size() + 2);
    const std::size_t colon = std::min(line.find(':'), line.size());
    std::string name(line.substr(0, colon));
    std::transform(name.begin(), name.end(), name.begin(), [](unsigned char c) { return std::tolower(c); });
    const std::size_t value = line.find_first_not_of(": \t", colon);
    request.headers[name] = value == std::string_view::npos ? "" : line.substr(value);
  }
  const auto length_text = request.headers.find("content-length");
  const std::size_t length = length_text == request.headers.end() ? 0 : std::stoul(length_text->second);
  while (buffer.size() < end + 4 + length)
    if (!receive(fd, buffer)) return false;
  request.body = buffer.substr(end + 4, length);
  buffer.erase(0, end + 4 + length);
  return true;
}

bool send_all(int fd, std::string_view data) {
  while (!data.empty()) {
    const ssize_t n = ::send(fd, data.data(), data.size(), MSG_NOSIGNAL);
    if (n <= 0) return false;
    data.remove_prefix(static_cast<std::size_t>(n));
  }
  return true;
}

bool send_chunk(int fd, const std::string& data) {
  std::array<char, 17> size{};
  const auto end = std::to_chars(size.data(), size.data() + size.size(), data.size(), 16);
  return send_all(fd, std::string(size.data(), end.ptr) + "\r\n" + data + "\r\n");
}

}  // namespace

FakeHttpServer::FakeHttpServer(Handler handler)
    : handler_(std::move(handler)),
      listener_(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)),
      stop_(::eventfd(0, EFD_CLOEXEC)) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t size = sizeof address;
  auto* generic = reinterpret_cast<sockaddr*>(&address);
  CHECK(::bind(listener_.get(), generic, size) == 0 && ::listen(listener_.get(), 128) == 0);
  CHECK(::getsockname(listener_.get(), generic, &size) == 0);
  port_ = ntohs(address.sin_port);
  acceptor_ = std::thread([this] { accept_all(); });
}

FakeHttpServer::~FakeHttpServer() {
  {
    const MutexLock lock(mutex_);
    stopping_ = true;
  }
  const std::uint64_t one = 1;
  CHECK(::write(stop_.get(), &one, sizeof one) == sizeof one);
  acceptor_.join();
  disconnect();
  std::list<Connection> rest;
  {
    const MutexLock lock(mutex_);
    rest.swap(connections_);
  }
  for (Connection& connection : rest) connection.thread.join();
}

void FakeHttpServer::accept_all() {
  for (;;) {
    std::array<pollfd, 2> fds = {pollfd{listener_.get(), POLLIN, 0}, pollfd{stop_.get(), POLLIN, 0}};
    if (::poll(fds.data(), fds.size(), -1) < 0) continue;
    if (fds[1].revents != 0) return;
    const int fd = ::accept4(listener_.get(), nullptr, nullptr, SOCK_CLOEXEC);
    if (fd < 0) continue;
    const int on = 1;
    ::setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    const MutexLock lock(mutex_);
    ++accepted_;
    connections_.remove_if([](Connection& old) {
      if (old.done) old.thread.join();
      return old.done;
    });
    Connection& connection = connections_.emplace_back();
    connection.fd = UniqueFd(fd);
    connection.thread = std::thread([this, fd, &connection] {
      serve(fd);
      ::shutdown(fd, SHUT_RDWR);
      const MutexLock end(mutex_);
      connection.done = true;
    });
  }
}

void FakeHttpServer::serve(int fd) {
  std::string buffer;
  for (;;) {
    FakeRequest request;
    if (!read_request(fd, buffer, request)) return;
    request.alive = [this, fd] { return alive(fd); };
    if (!answer(fd, request)) return;
  }
}

bool FakeHttpServer::answer(int fd, FakeRequest& request) {
  const HttpFault fault = take_fault();
  if (fault == HttpFault::refuse) return false;
  std::chrono::steady_clock::time_point until = std::chrono::steady_clock::now();
  {
    const MutexLock lock(mutex_);
    until += delay_;
  }
  while (fault == HttpFault::hang || std::chrono::steady_clock::now() < until) {
    if (!request.alive()) return false;
    std::this_thread::sleep_for(milliseconds(2));
  }
  const FakeResponse response = handler_(request);
  if (fault == HttpFault::lose_answer) return false;
  std::string text = "HTTP/1.1 " + std::to_string(response.status) + " Status\r\n";
  for (const auto& [name, value] : response.headers) text += name + ": " + value + "\r\n";
  if (response.more) {
    if (!send_all(fd, text + "Transfer-Encoding: chunked\r\n\r\n")) return false;
    if (!response.body.empty() && !send_chunk(fd, response.body)) return false;
    while (const auto piece = response.more())
      if (!piece->empty() && !send_chunk(fd, *piece)) return false;
    return send_chunk(fd, "");
  }
  text += "Content-Length: " + std::to_string(response.body.size()) + "\r\n\r\n";
  return send_all(fd, request.method == "HEAD" ? text : text + response.body);
}

HttpFault FakeHttpServer::take_fault() {
  const MutexLock lock(mutex_);
  ++requests_;
  if (faults_later_ > 0) {
    --faults_later_;
    return HttpFault::none;
  }
  const HttpFault fault = fault_;
  if (faults_left_ > 0 && --faults_left_ == 0) fault_ = HttpFault::none;
  return fault;
}

bool FakeHttpServer::alive(int fd) const {
  {
    const MutexLock lock(mutex_);
    if (stopping_) return false;
  }
  char byte = 0;
  return ::recv(fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT) != 0;
}

void FakeHttpServer::set_fault(HttpFault fault, int count, int skip) {
  const MutexLock lock(mutex_);
  faults_later_ = skip;
  fault_ = fault;
  faults_left_ = count;
}

void FakeHttpServer::set_delay(milliseconds delay) {
  const MutexLock lock(mutex_);
  delay_ = delay;
}

void FakeHttpServer::disconnect() {
  const MutexLock lock(mutex_);
  for (const Connection& connection : connections_) ::shutdown(connection.fd.get(), SHUT_RDWR);
}

int FakeHttpServer::connections() const {
  const MutexLock lock(mutex_);
  return accepted_;
}

int FakeHttpServer::requests() const {
  const MutexLock lock(mutex_);
  return requests_;
}

}  // namespace sluice::testing
