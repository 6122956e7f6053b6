#include "net/stream.h"

#include <array>
#include <boost/asio/write.hpp>

#include "base/check.h"
#include "net/socket/socket.h"

namespace sluice::net {
namespace {

class SocketStream final : public Stream {
 public:
  explicit SocketStream(Transport transport) : transport_(std::move(transport)) {}
  ~SocketStream() override {
    if (socket_) socket_->close();
  }

  void attach(EventLoop& loop) override { socket_ = std::make_shared<Socket>(loop.context(), transport_); }

  void read_some(ByteSpan buffer, Done done) override {
    Bytes& unread = transport_.unread;
    const auto target = asio::buffer(buffer.data(), buffer.size());
    if (unread.empty()) return socket_->async_read_some(target, completion(std::move(done)));
    const std::size_t bytes = asio::buffer_copy(target, asio::buffer(unread));
    unread.erase(unread.begin(), unread.begin() + static_cast<std::ptrdiff_t>(bytes));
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

  void shutdown_send() override { socket_->shutdown_send(); }
  void close() override { socket_->close(); }

 private:
  /// Keeps the socket alive until the operation has ended.
  std::function<void(const error_code&, std::size_t)> completion(Done done) const {
    return [socket = socket_, done = std::move(done)](const error_code& error, std::size_t bytes) {
      if (!error) return done(bytes);
      done(make_error(Errc::unavailable, socket->describe(error)));
    };
  }

  Transport transport_;             ///< attach() takes all but the unread bytes
  std::shared_ptr<Socket> socket_;  ///< after attach()
};

}  // namespace

std::unique_ptr<Stream> make_stream(Transport transport) {
  return std::make_unique<SocketStream>(std::move(transport));
}

}  // namespace sluice::net
