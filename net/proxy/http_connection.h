#pragma once

#include <string_view>
#include <vector>

#include "net/socket/deadline.h"

namespace sluice::net {

/// A socket with an input buffer and timeouts. A timeout closes it; zero means no limit. One thread uses it,
/// with at most one read and one write pending.
class HttpConnection {
 public:
  explicit HttpConnection(Socket socket, ByteView unread = {});

  Socket& socket() { return socket_; }
  /// The bytes that have been read and not consumed. Valid until the next read().
  std::string_view input() const { return {buffer_.data() + begin_, end_ - begin_}; }
  void consume(std::size_t bytes) { begin_ += bytes; }
  /// Appends at least one byte to input(), which must be shorter than kMaxHeadBytes.
  asio::awaitable<error_code> read(Duration timeout);
  /// The bytes that read() has returned so far. The end of the stream counts as one, because it can end a
  /// body.
  std::uint64_t bytes_read() const { return bytes_read_; }
  /// The same, plus those that wait in the kernel. Not for TLS.
  std::uint64_t bytes_arrived();
  /// Sets the timeout of the pending read.
  void limit_read(Duration timeout);
  /// `timeout` applies to each part that the peer accepts.
  asio::awaitable<error_code> write(std::string_view data, Duration timeout);
  bool timed_out() const { return read_deadline_.expired() || write_deadline_.expired(); }
  /// Enables TCP keepalive, so that a silent connection to a lost host fails within about 20 seconds.
  void detect_lost_peer();

 private:
  Socket socket_;
  Deadline read_deadline_{socket_};
  Deadline write_deadline_{socket_};
  std::vector<char> buffer_;  ///< grows while reads fill it
  std::size_t begin_ = 0;
  std::size_t end_ = 0;
  std::uint64_t bytes_read_ = 0;
};

}  // namespace sluice::net
