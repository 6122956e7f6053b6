// A TCP socket with optional TLS, for Asio's and Beast's algorithms. Unlike asio::ssl::stream, it can hand an
// established session to another event loop.
#pragma once

#include <array>
#include <boost/asio/as_tuple.hpp>
#include <boost/asio/compose.hpp>
#include <boost/asio/io_context.hpp>
#include <boost/asio/ip/tcp.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/use_awaitable.hpp>
#include <optional>

#include "net/tls/transport.h"

namespace sluice::net {

namespace asio = boost::asio;
using asio::ip::tcp;
using boost::system::error_code;

/// Makes `co_await` return the error code instead of throwing it.
inline constexpr auto kUseTuple = asio::as_tuple(asio::use_awaitable);

/// Meets Asio's AsyncReadStream and AsyncWriteStream requirements. One thread uses it, with at most one read
/// and one write pending. It must not move while an operation is pending.
class Socket {
 public:
  using executor_type = tcp::socket::executor_type;

  explicit Socket(tcp::socket socket, TlsSession tls = nullptr);
  /// Takes all of `transport` but its unread bytes. The first operation reports a bad descriptor.
  Socket(asio::io_context& io, Transport& transport);

  executor_type get_executor() { return tcp_.get_executor(); }
  tcp::socket& tcp_socket() { return tcp_; }
  /// nullptr without TLS.
  const ssl_st* tls() const { return tls_.get(); }
  bool is_open() const { return tcp_.is_open(); }

  /// Replaces the socket with a new one, for tcp_socket().async_connect(), which reports any failure.
  void open(const tcp& protocol);

  /// Completes with (error_code, 0).
  template <class Token>
  auto async_handshake(TlsSession tls, Token&& token) {
    tls_ = std::move(tls);
    return start([this] { return handshake(); }, std::forward<Token>(token));
  }

  template <class Buffers, class Token>
  auto async_read_some(const Buffers& buffers, Token&& token) {
    if (tls_ == nullptr) return tcp_.async_read_some(buffers, std::forward<Token>(token));
    return start([this, buffers] { return read(first_buffer<asio::mutable_buffer>(buffers)); },
                 std::forward<Token>(token));
  }

  template <class Buffers, class Token>
  auto async_write_some(const Buffers& buffers, Token&& token) {
    if (tls_ == nullptr) return tcp_.async_write_some(buffers, std::forward<Token>(token));
    return start([this, buffers] { return write_gathered(buffers); }, std::forward<Token>(token));
  }

  /// True if the connection is open and nothing has arrived, not even the end of the data.
  bool is_quiet();
  /// True if the peer has closed the connection, or its sending half.
  bool has_peer_closed();
  /// Signals the end of the data to the peer. Reading continues.
  void shutdown_send();
  /// Pending operations fail with operation_aborted.
  void cancel();
  void close();
  /// No operation may be pending. The descriptor is invalid if the socket was closed.
  Transport release(ByteView unread);
  /// The cause of an operation's error, for messages.
  std::string describe(const error_code& error) const;
  /// The peer's IP address, with IPv4 unmapped; unspecified if the connection has failed.
  tcp::endpoint peer() const;

 private:
  static constexpr std::size_t kRecordBytes = 16 * 1024;  ///< the largest TLS record

  /// The outcome of one call to OpenSSL.
  struct Attempt {
    std::optional<tcp::socket::wait_type> wait_for;  ///< if set, repeat the call once the socket is ready
    error_code error;
    std::size_t bytes = 0;
  };

  /// Repeats `call` until it finishes.
  template <class Call>
  struct Operation {
    Socket& socket;
    Call call;
    bool has_waited = false;
    std::optional<Attempt> finished{};

    template <class Self>
    void operator()(Self& self, error_code error = {}) {
      // OpenSSL has the descriptor's number, which another file may have after close().
      if (!error && !socket.is_open()) error = asio::error::operation_aborted;
      if (!finished) {
        const Attempt attempt = error ? Attempt{{}, error} : call();
        const bool is_first = !std::exchange(has_waited, true);
        if (attempt.wait_for) return socket.tcp_.async_wait(*attempt.wait_for, std::move(self));
        finished = attempt;
        if (is_first) return asio::post(socket.get_executor(), std::move(self));  // never complete inline
      }
      const Attempt outcome = *finished;
      self.complete(outcome.error, outcome.bytes);
    }
  };

  template <class Call, class Token>
  auto start(Call call, Token&& token) {
    std::decay_t<Token> own(std::forward<Token>(token));
    return asio::async_compose<std::decay_t<Token>, void(error_code, std::size_t)>(
        Operation<Call>{*this, std::move(call)}, own, tcp_);
  }

  template <class Buffer, class Buffers>
  static Buffer first_buffer(const Buffers& buffers) {
    for (auto it = asio::buffer_sequence_begin(buffers); it != asio::buffer_sequence_end(buffers); ++it)
      if (const Buffer buffer(*it); buffer.size() != 0) return buffer;
    return {};
  }

  /// Small buffers share a record, and therefore a system call.
  template <class Buffers>
  Attempt write_gathered(const Buffers& buffers) {
    const auto first = first_buffer<asio::const_buffer>(buffers);
    if (first.size() >= kRecordBytes) return write(first);
    std::array<char, kRecordBytes> record;
    return write(asio::buffer(record, asio::buffer_copy(asio::buffer(record), buffers)));
  }

  Attempt handshake();
  Attempt read(asio::mutable_buffer buffer);
  Attempt write(asio::const_buffer buffer);
  Attempt failed_attempt(int result);
  void set_options();

  tcp::socket tcp_;
  TlsSession tls_;
  std::string tls_failure_;
  std::shared_ptr<void> admission_;  ///< see Transport
};

}  // namespace sluice::net
