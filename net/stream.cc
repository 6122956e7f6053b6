#include "net/stream.h"

#include <array>
#include <boost/asio/io_context.hpp>
#include <boost/asio/ip/tcp.hpp>
#include <boost/asio/post.hpp>
#include <boost/asio/write.hpp>
#include <optional>

#include "base/check.h"

namespace sluice::net {
namespace {

namespace asio = boost::asio;
using asio::ip::tcp;
using boost::system::error_code;

auto completion(Stream::Done done) {
  return [done = std::move(done)](const error_code& error, std::size_t bytes) {
    if (!error) return done(bytes);
    if (error == asio::error::eof)
      return done(make_error(Errc::unavailable, "the peer closed the connection"));
    done(make_error(Errc::unavailable, "the connection failed: " + error.message()));
  };
}

class TcpStream final : public Stream {
 public:
  TcpStream(UniqueFd fd, Bytes unread) : fd_(std::move(fd)), unread_(std::move(unread)) {}

  void attach(EventLoop& loop) override {
    error_code error;  // the first read reports a bad descriptor
    // Asio does not use the address family of a socket that is already connected.
    socket_.emplace(loop.context()).assign(tcp::v4(), fd_.get(), error);
    if (!error) fd_.release();
    socket_->set_option(tcp::no_delay(true), error);
    socket_->non_blocking(true, error);
  }

  void read_some(ByteSpan buffer, Done done) override {
    const auto target = asio::buffer(buffer.data(), buffer.size());
    if (unread_.empty()) return socket_->async_read_some(target, completion(std::move(done)));
    const std::size_t bytes = asio::buffer_copy(target, asio::buffer(unread_));
    unread_.erase(unread_.begin(), unread_.begin() + static_cast<std::ptrdiff_t>(bytes));
    asio::post(socket_->get_executor(), [done = std::move(done), bytes] { done(bytes); });
  }

  void write(std::span<const ByteView> buffers, std::function<void()> progress, Done done) override {
    CHECK(buffers.size() <= kMaxWriteBuffers);
    std::array<asio::const_buffer, kMaxWriteBuffers> all;
    for (std::size_t i = 0; i < buffers.size(); ++i) all[i] = {buffers[i].data(), buffers[i].size()};
    auto until_done = [progress = std::move(progress)](const error_code& error, std::size_t bytes) {
      if (bytes != 0) progress();
      return asio::transfer_all()(error, bytes);
    };
    asio::async_write(*socket_, all, std::move(until_done), completion(std::move(done)));
  }

  void shutdown_send() override {
    error_code ignored;
    socket_->shutdown(tcp::socket::shutdown_send, ignored);
  }

  void close() override {
    error_code ignored;
    socket_->close(ignored);
  }

 private:
  UniqueFd fd_;                        ///< until attach()
  std::optional<tcp::socket> socket_;  ///< after attach()
  Bytes unread_;
};

}  // namespace

std::unique_ptr<Stream> make_tcp_stream(UniqueFd socket, Bytes unread) {
  return std::make_unique<TcpStream>(std::move(socket), std::move(unread));
}

}  // namespace sluice::net
