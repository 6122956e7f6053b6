#include "net/socket/socket.h"

#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <sys/socket.h>

#include "net/tls/tls_context.h"

namespace sluice::net {

Socket::Socket(tcp::socket socket, TlsSession tls) : tcp_(std::move(socket)), tls_(std::move(tls)) {
  set_options();
}

Socket::Socket(asio::io_context& io, Transport& transport)
    : tcp_(io), tls_(std::move(transport.tls)), admission_(std::move(transport.admission)) {
  UniqueFd fd = std::move(transport.socket);
  error_code error;
  // Asio does not use the address family of a socket that is already connected.
  tcp_.assign(tcp::v4(), fd.get(), error);
  if (!error) fd.release();
  set_options();
}

void Socket::open(const tcp& protocol) {
  close();
  // Asio does not set SOCK_CLOEXEC, and the application must not inherit this socket.
  UniqueFd fd(::socket(protocol.family(), SOCK_STREAM | SOCK_CLOEXEC, 0));
  error_code error;
  tcp_.assign(protocol, fd.get(), error);
  if (!error) fd.release();
  set_options();
}

void Socket::set_options() {
  error_code ignored;
  tcp_.set_option(tcp::no_delay(true), ignored);
  tcp_.non_blocking(true, ignored);
}

Socket::Attempt Socket::handshake() {
  ERR_clear_error();
  const int result = SSL_do_handshake(tls_.get());
  return result == 1 ? Attempt{} : failed_attempt(result);
}

Socket::Attempt Socket::read(asio::mutable_buffer buffer) {
  Attempt attempt;
  ERR_clear_error();
  while (buffer.size() != 0) {
    std::size_t bytes = 0;
    if (const int result = SSL_read_ex(tls_.get(), buffer.data(), buffer.size(), &bytes); result != 1) {
      const Attempt failed = failed_attempt(result);
      return attempt.bytes == 0 ? failed : attempt;  // the next read meets the failure again
    }
    attempt.bytes += bytes;
    buffer += bytes;
    if (SSL_has_pending(tls_.get()) == 0) break;
  }
  return attempt;
}

Socket::Attempt Socket::write(asio::const_buffer buffer) {
  Attempt attempt;
  if (buffer.size() == 0) return attempt;
  ERR_clear_error();
  // OpenSSL writes each record separately. Corking lets the kernel merge them into full segments.
  const auto cork = [this, has_several_records = buffer.size() > 2 * kRecordBytes](int on) {
    if (has_several_records) ::setsockopt(tcp_.native_handle(), IPPROTO_TCP, TCP_CORK, &on, sizeof on);
  };
  cork(1);
  const int result = SSL_write_ex(tls_.get(), buffer.data(), buffer.size(), &attempt.bytes);
  if (result != 1) attempt = failed_attempt(result);
  cork(0);
  return attempt;
}

Socket::Attempt Socket::failed_attempt(int result) {
  const int system_error = errno;
  switch (SSL_get_error(tls_.get(), result)) {
    case SSL_ERROR_WANT_READ:
      return {tcp::socket::wait_read, {}};
    case SSL_ERROR_WANT_WRITE:
      return {tcp::socket::wait_write, {}};
    case SSL_ERROR_ZERO_RETURN:
      return {{}, asio::error::eof};
    case SSL_ERROR_SYSCALL:
      return {{}, {system_error != 0 ? system_error : ECONNRESET, boost::system::system_category()}};
    default:
      if (tls_failure_.empty()) tls_failure_ = describe_tls_failure(*tls_);
      return {{}, {EPROTO, boost::system::system_category()}};
  }
}

bool Socket::has_peer_closed() {
  pollfd polled{tcp_.native_handle(), POLLRDHUP, 0};
  return ::poll(&polled, 1, 0) > 0;
}

bool Socket::is_quiet() {
  char byte = 0;
  return ::recv(tcp_.native_handle(), &byte, 1, MSG_PEEK | MSG_DONTWAIT) < 0 && errno == EAGAIN;
}

void Socket::shutdown_send() {
  if (tls_ != nullptr && is_open() && tls_failure_.empty()) SSL_shutdown(tls_.get());
  error_code ignored;
  tcp_.shutdown(tcp::socket::shutdown_send, ignored);
}

void Socket::cancel() {
  error_code ignored;
  tcp_.cancel(ignored);
}

void Socket::close() {
  error_code ignored;
  tcp_.close(ignored);
  admission_.reset();
}

Transport Socket::release(ByteView unread) {
  error_code ignored;
  return {UniqueFd(tcp_.release(ignored)), Bytes(unread.begin(), unread.end()), std::move(tls_)};
}

std::string Socket::describe(const error_code& error) const {
  if (!tls_failure_.empty()) return tls_failure_;
  if (error == asio::error::eof) return "the peer closed the connection";
  return "the connection failed: " + error.message();
}

tcp::endpoint Socket::peer() const {
  error_code ignored;
  tcp::endpoint peer = tcp_.remote_endpoint(ignored);
  if (peer.address().is_v6() && peer.address().to_v6().is_v4_mapped())
    peer.address(asio::ip::make_address_v4(asio::ip::v4_mapped, peer.address().to_v6()));
  return peer;
}

}  // namespace sluice::net
