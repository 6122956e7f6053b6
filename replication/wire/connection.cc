#include "replication/wire/connection.h"

#include <array>
#include <deque>
#include <utility>

#include "base/check.h"

namespace sluice::replication {

namespace {

constexpr std::size_t kBufferOverheadBytes = 128;  // most of the memory of a short frame
constexpr std::uint64_t kNothingHeld = UINT64_MAX;

}  // namespace

Buffer make_buffer(const Message& message) {
  auto bytes = std::make_shared<Bytes>();
  append_frame(*bytes, message);
  return bytes;
}

struct Connection::Impl {
  Impl(EventLoop& event_loop, Handler& frame_handler) : handler(&frame_handler), flush_timer(event_loop) {}

  std::unique_ptr<net::Stream> stream;
  Handler* handler;  // nullptr: closed, or only flushing
  Timer flush_timer;
  FrameReader reader;
  std::array<std::byte, 4096> scratch{};
  std::deque<Buffer> queue;
  std::size_t queued = 0;
  std::size_t writing = 0;  // buffers of the write in flight
  bool flushing = false;
  std::function<void()> closed;
  bool paused = false;
  MonotonicTime heard = monotonic_now();
  MonotonicTime taken = heard;  // when the peer last took something, or the queue began
  std::uint64_t received = 0;
  std::uint64_t sent = 0;
  std::uint64_t released = kNothingHeld;  // the offset up to which bytes may be written
};

Connection::Connection(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}
Connection::~Connection() = default;

std::shared_ptr<Connection> Connection::create(EventLoop& loop, std::unique_ptr<net::Stream> stream,
                                               Handler& handler) {
  auto impl = std::make_unique<Impl>(loop, handler);
  stream->attach(loop);
  impl->stream = std::move(stream);
  return std::shared_ptr<Connection>(new Connection(std::move(impl)));
}

void Connection::start() {
  read();
}

void Connection::read() {
  impl_->stream->read_some(impl_->reader.prepare(), [self = shared_from_this()](Result<std::size_t> bytes) {
    Impl& impl = *self->impl_;
    if (!bytes) return self->fail(bytes.error());
    if (impl.handler == nullptr) return self->drain();
    impl.reader.commit(*bytes);
    impl.received += *bytes;
    impl.heard = monotonic_now();
    impl.handler->on_read();
    self->deliver_and_read();
  });
}

void Connection::deliver_and_read() {
  if (deliver()) return read();
  drain();
}

void Connection::pause() {
  CHECK(!impl_->paused);
  impl_->paused = true;
}

void Connection::resume() {
  CHECK(impl_->paused);
  impl_->paused = false;
  impl_->heard = monotonic_now();
  if (impl_->handler == nullptr) return drain();
  deliver_and_read();
}

// Discards input while the last frames go out. Closing a socket with unread input makes the kernel send a
// reset, which can overtake those frames.
void Connection::drain() {
  if (!impl_->flushing) return;
  impl_->stream->read_some(impl_->scratch, [self = shared_from_this()](const Result<std::size_t>& bytes) {
    if (bytes) return self->drain();
    self->close();
  });
}

// Passes all complete frames to the handler. Returns false if reading must stop.
bool Connection::deliver() {
  Frame frame;
  for (;;) {
    const auto more = impl_->reader.next(frame);
    if (more.has_error()) {
      impl_->handler->on_broken(more.error());
      return false;
    }
    if (!*more) return true;
    impl_->handler->on_frame(frame);
    if (impl_->handler == nullptr || impl_->paused) return false;
  }
}

void Connection::send(Buffer buffer) {
  if (impl_->handler == nullptr || buffer->empty()) return;
  if (impl_->queue.empty()) impl_->taken = monotonic_now();
  impl_->queued += buffer->size();
  impl_->queue.push_back(std::move(buffer));
  if (impl_->released != kNothingHeld) return impl_->handler->on_held();
  write();
}

void Connection::hold_back() {
  impl_->released = end_offset();
}

void Connection::release(std::uint64_t offset) {
  if (impl_->handler == nullptr) return;
  impl_->released = std::max(impl_->released, offset);
  write();
}

void Connection::write() {
  Impl& c = *impl_;
  if (c.writing != 0) return;
  std::array<ByteView, net::Stream::kMaxWriteBuffers> buffers;
  for (std::uint64_t end = c.sent; c.writing < std::min(c.queue.size(), buffers.size()); ++c.writing) {
    end += c.queue[c.writing]->size();
    if (end > c.released) break;
    buffers[c.writing] = *c.queue[c.writing];
  }
  if (c.writing == 0) return;
  const auto done = [self = shared_from_this()](Result<std::size_t> bytes) {
    Impl& impl = *self->impl_;
    if (!bytes) return self->fail(bytes.error());
    impl.queue.erase(impl.queue.begin(), impl.queue.begin() + static_cast<std::ptrdiff_t>(impl.writing));
    impl.writing = 0;
    CHECK(*bytes <= impl.queued);
    impl.queued -= *bytes;
    impl.sent += *bytes;
    self->write();
    if (impl.handler != nullptr) impl.handler->on_written();
    self->finish_if_flushed();
  };
  // A slow peer is not stalled as long as it accepts some data.
  c.stream->write(std::span(buffers).first(c.writing), [&c] { c.taken = monotonic_now(); }, done);
}

std::size_t Connection::queued_bytes() const {
  return impl_->queued + impl_->queue.size() * kBufferOverheadBytes;
}

void Connection::close() {
  impl_->handler = nullptr;
  impl_->flushing = false;
  impl_->flush_timer.cancel();
  impl_->stream->close();
  if (const auto closed = std::exchange(impl_->closed, nullptr)) closed();
}

void Connection::close_after(const Message& last, Duration limit, std::function<void()> closed) {
  for (; end_offset() > impl_->released; impl_->queue.pop_back())
    impl_->queued -= impl_->queue.back()->size();
  impl_->released = kNothingHeld;
  send(last);
  if (impl_->handler == nullptr) return closed ? closed() : void();
  impl_->closed = std::move(closed);
  impl_->handler = nullptr;
  impl_->flushing = true;
  impl_->flush_timer.start(limit, [self = shared_from_this()] { self->close(); });
  finish_if_flushed();
}

void Connection::finish_if_flushed() {
  if (!impl_->flushing || !impl_->queue.empty()) return;
  impl_->stream->shutdown_send();
}

void Connection::fail(const Error& error) {
  Handler* const handler = std::exchange(impl_->handler, nullptr);
  close();
  if (handler != nullptr) handler->on_closed(error);
}

MonotonicTime Connection::last_heard() const {
  return impl_->paused ? monotonic_now() : impl_->heard;
}
Duration Connection::write_stalled() const {
  return impl_->queue.empty() ? Duration::zero() : Duration(monotonic_now() - impl_->taken);
}
std::uint64_t Connection::bytes_received() const {
  return impl_->received;
}
std::uint64_t Connection::end_offset() const {
  return impl_->sent + impl_->queued;
}
std::uint64_t Connection::bytes_sent() const {
  return impl_->sent;
}

}  // namespace sluice::replication
