#include "net/proxy/http_connection.h"

#include <netinet/tcp.h>

#include <cstring>

#include "net/proxy/message_parser.h"

namespace sluice::net {

HttpConnection::HttpConnection(Socket socket, ByteView unread)
    : socket_(std::move(socket)), buffer_(std::max<std::size_t>(unread.size(), 4096)), end_(unread.size()) {
  as_text(unread).copy(buffer_.data(), end_);
}

asio::awaitable<error_code> HttpConnection::read(Duration timeout) {
  if (end_ == buffer_.size() && buffer_.size() < kMaxHeadBytes) buffer_.resize(2 * buffer_.size());
  std::memmove(buffer_.data(), buffer_.data() + begin_, end_ - begin_);
  end_ -= std::exchange(begin_, 0);
  limit_read(timeout);
  const auto space = asio::buffer(buffer_) + end_;
  const auto [error, bytes] = co_await socket_.async_read_some(space, kUseTuple);
  read_deadline_.clear();
  end_ += bytes;
  bytes_read_ += error == asio::error::eof ? 1 : bytes;
  co_return error;
}

std::uint64_t HttpConnection::bytes_arrived() {
  error_code ignored;
  return bytes_read_ + socket_.tcp_socket().available(ignored);
}

void HttpConnection::limit_read(Duration timeout) {
  if (timeout == Duration::zero()) return read_deadline_.clear();
  read_deadline_.set(timeout);
}

asio::awaitable<error_code> HttpConnection::write(std::string_view data, Duration timeout) {
  error_code failure;
  while (!data.empty() && !failure) {
    if (timeout != Duration::zero()) write_deadline_.set(timeout);
    const auto rest = asio::buffer(data, 2 * kMaxHeadBytes);
    const auto [error, bytes] = co_await socket_.async_write_some(rest, kUseTuple);
    data.remove_prefix(bytes);
    failure = error;
  }
  write_deadline_.clear();
  co_return failure;
}

void HttpConnection::detect_lost_peer() {
  const auto set = [fd = socket_.tcp_socket().native_handle()](int level, int option, int value) {
    ::setsockopt(fd, level, option, &value, sizeof value);
  };
  set(SOL_SOCKET, SO_KEEPALIVE, 1);
  set(IPPROTO_TCP, TCP_KEEPIDLE, 5);
  set(IPPROTO_TCP, TCP_KEEPINTVL, 5);
  set(IPPROTO_TCP, TCP_KEEPCNT, 3);
}

}  // namespace sluice::net
