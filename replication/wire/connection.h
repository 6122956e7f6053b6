// One stream connection after the HTTP upgrade: frames in, buffers of frames out. Used by both sides.
// Everything here happens on the event loop's thread.
#pragma once

#include <cstdint>
#include <memory>

#include "base/async.h"
#include "base/bytes.h"
#include "net/stream.h"
#include "replication/wire/frames.h"

namespace sluice::replication {

/// Encoded frames; shared, because several connections may send the same ones.
using Buffer = std::shared_ptr<const Bytes>;

Buffer make_buffer(const Message& message);

class Connection : public std::enable_shared_from_this<Connection> {
 public:
  class Handler {
   public:
    virtual ~Handler() = default;
    /// May call send and close.
    virtual void on_frame(Frame& frame) = 0;
    /// Bytes have arrived, which may be only a part of a frame.
    virtual void on_read() {}
    /// Something was written: queued_bytes() went down.
    virtual void on_written() = 0;
    /// After hold_back(): send() has taken something that needs a release().
    virtual void on_held() {}
    /// The peer sent an invalid frame, and reading has stopped. Must call close() or close_after().
    virtual void on_broken(const Error& error) = 0;
    /// The peer closed, or the network failed. The last call. Not called after close().
    virtual void on_closed(const Error& error) = 0;
  };

  /// The handler must outlive the connection or call close() first.
  static std::shared_ptr<Connection> create(EventLoop& loop, std::unique_ptr<net::Stream> stream,
                                            Handler& handler);
  ~Connection();
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;

  /// Starts reading.
  void start();
  /// Delivers no further frame until resume(). Call it from on_frame(). The pause does not count as silence.
  void pause();
  void resume();
  /// Queues; written in order. Dropped after close().
  void send(Buffer buffer);
  void send(const Message& message) { send(make_buffer(message)); }
  /// Whatever is sent from now on stays in the queue until release(). close_after() drops it.
  void hold_back();
  /// `offset` is an earlier result of end_offset().
  void release(std::uint64_t offset);
  /// The memory of the queue. The handler must limit it.
  std::size_t queued_bytes() const;
  /// Closes at once. No more calls to the handler.
  void close();
  /// Like close(), but first sends the queue and `last`, and waits at most `limit` for the peer to close.
  /// Then calls `closed`, if it is set.
  void close_after(const Message& last, Duration limit = std::chrono::seconds(1),
                   std::function<void()> closed = {});

  MonotonicTime last_heard() const;
  /// Time since the peer last accepted queued data; zero if the queue is empty.
  Duration write_stalled() const;
  std::uint64_t bytes_received() const;
  std::uint64_t bytes_sent() const;
  /// The offset in the connection after the last frame that send() has taken.
  std::uint64_t end_offset() const;

 private:
  struct Impl;
  explicit Connection(std::unique_ptr<Impl> impl);
  void read();
  void drain();
  bool deliver();
  void deliver_and_read();
  void write();
  void finish_if_flushed();
  void fail(const Error& error);

  std::unique_ptr<Impl> impl_;
};

}  // namespace sluice::replication
