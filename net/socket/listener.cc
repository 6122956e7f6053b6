#include "net/socket/listener.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/un.h>

#include <boost/asio/co_spawn.hpp>
#include <boost/asio/ip/v6_only.hpp>
#include <boost/asio/steady_timer.hpp>

#include "base/log.h"

namespace sluice::net {

void spawn(asio::io_context& io, asio::awaitable<void> task) {
  asio::co_spawn(io, std::move(task), [](const std::exception_ptr& failure) {
    try {
      if (failure) std::rethrow_exception(failure);
    } catch (const std::exception& e) {
      LOG_ERROR("a network task failed: {}", e.what());
    }
  });
}

Result<void> Listener::bind(const HostPort& address, std::string_view flag) {
  const std::string failed =
      fmt::format("cannot listen on {}:{}: ", address.host.empty() ? "*" : address.host, address.port);
  error_code error;
  tcp::endpoint endpoint(tcp::v6(), address.port);
  if (!address.host.empty()) {
    const auto found = tcp::resolver(io_).resolve(address.host, std::to_string(address.port), error);
    if (error || found.empty()) return make_error(Errc::unavailable, failed + error.message());
    endpoint = found.begin()->endpoint();
  }
  const auto open = [&] {
    acceptor_.close();
    acceptor_.open(endpoint.protocol(), error);
    if (!error) acceptor_.set_option(tcp::acceptor::reuse_address(true), error);
    if (!error && address.host.empty() && endpoint.protocol() == tcp::v6())
      acceptor_.set_option(asio::ip::v6_only(false), error);
    if (!error) acceptor_.bind(endpoint, error);
    if (!error) acceptor_.listen(tcp::acceptor::max_listen_connections, error);
  };
  open();
  if (error == asio::error::address_family_not_supported && address.host.empty()) {
    endpoint = tcp::endpoint(tcp::v4(), address.port);  // a machine without IPv6
    open();
  }
  if (error == asio::error::address_in_use) {
    return make_error(
        Errc::in_use,
        fmt::format("{}the port is in use by another program; choose another with {}", failed, flag));
  }
  // Not a wrong configuration: at boot the address may come later, and starting again then helps.
  if (error) return make_error(Errc::unavailable, failed + error.message());
  ::fcntl(acceptor_.native_handle(), F_SETFD, FD_CLOEXEC);
  port_ = acceptor_.local_endpoint(error).port();
  return {};
}

Result<void> Listener::bind(const std::string& path) {
  sockaddr_un address{.sun_family = AF_UNIX, .sun_path = {}};
  if (path.size() >= sizeof address.sun_path)
    return make_error(Errc::invalid_argument, path + " is too long for a socket; choose a shorter path");
  path.copy(address.sun_path, path.size());
  UniqueFd socket(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  ::unlink(path.c_str());
  if (!socket || ::bind(socket.get(), reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0 ||
      ::chmod(path.c_str(), 0600) != 0 || ::listen(socket.get(), SOMAXCONN) != 0)
    return errno_error("listen on " + path, errno);
  error_code error;
  acceptor_.assign(tcp::v4(), socket.get(), error);
  if (error) return make_error(Errc::unavailable, "cannot listen on " + path + ": " + error.message());
  socket.release();
  return {};
}

Result<void> Listener::adopt(UniqueFd socket) {
  tcp::endpoint endpoint;
  auto size = static_cast<socklen_t>(endpoint.capacity());
  if (::getsockname(socket.get(), endpoint.data(), &size) != 0) return errno_error("getsockname", errno);
  error_code error;
  acceptor_.assign(endpoint.protocol(), socket.get(), error);
  if (error) return make_error(Errc::unavailable, "cannot take over a listening socket: " + error.message());
  socket.release();
  port_ = endpoint.port();
  return {};
}

void Listener::start(Serve serve) {
  spawn(io_, accept_all(std::move(serve)));
}

void Listener::close() {
  // Asio's close() would leave the socket in the epoll set while another process has it open.
  error_code ignored;
  const UniqueFd socket(acceptor_.release(ignored));
}

asio::awaitable<void> Listener::accept_all(Serve serve) {
  asio::steady_timer pause(io_);
  while (acceptor_.is_open()) {
    auto [error, socket] = co_await acceptor_.async_accept(kUseTuple);
    if (error == asio::error::operation_aborted) break;
    if (error) {
      // Most likely the process is out of descriptors, so give other connections time to close.
      LOG_WARN("accepting a connection failed: {}", error.message());
      pause.expires_after(std::chrono::milliseconds(100));
      co_await pause.async_wait(kUseTuple);
      continue;
    }
    ::fcntl(socket.native_handle(), F_SETFD, FD_CLOEXEC);
    spawn(io_, serve(std::move(socket)));
  }
}

}  // namespace sluice::net
