#pragma once

#include <functional>

#include "base/errors.h"
#include "net/socket/socket.h"
#include "net/url/url.h"

namespace sluice::net {

/// A listening socket that runs a coroutine for each connection. For the io_context's thread, or while that
/// does not run.
class Listener {
 public:
  using Serve = std::function<asio::awaitable<void>(tcp::socket)>;

  explicit Listener(asio::io_context& io) : io_(io), acceptor_(io) {}

  /// `flag` names the setting in errors. Errc::in_use: another program has the port. Errc::unavailable: the
  /// host is not an address of this machine, or not yet.
  Result<void> bind(const HostPort& address, std::string_view flag);
  /// Listens on a Unix socket with mode 0600, which replaces any file at `path`. Asio's TCP sockets work
  /// with it, but have no addresses.
  Result<void> bind(const std::string& path);
  /// Instead of bind(): takes over a socket that another process has bound.
  Result<void> adopt(UniqueFd socket);
  /// Connections wait in the kernel until this call.
  void start(Serve serve);
  /// The port stays open if another process has the socket too.
  void close();
  /// -1 after close().
  int fd() { return acceptor_.native_handle(); }
  std::uint16_t port() const { return port_; }

 private:
  asio::awaitable<void> accept_all(Serve serve);

  asio::io_context& io_;
  tcp::acceptor acceptor_;
  std::uint16_t port_ = 0;
};

/// Runs `task` on `io`, and logs an exception that ends it.
void spawn(asio::io_context& io, asio::awaitable<void> task);

}  // namespace sluice::net
