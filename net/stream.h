// A connected, asynchronous byte stream. Replication sees only this interface, and never a socket or TLS.
#pragma once

#include <functional>
#include <memory>
#include <span>

#include "base/async.h"
#include "base/bytes.h"
#include "base/errors.h"
#include "net/tls/transport.h"

namespace sluice::net {

/// A new stream belongs to no thread. After attach(), all calls and callbacks happen on the loop's thread. At
/// most one read and one write may be pending; their buffers must stay valid until `done` runs, which never
/// happens inside the call.
class Stream {
 public:
  static constexpr std::size_t kMaxWriteBuffers = 16;
  /// Receives the number of bytes, or Errc::unavailable if the connection was closed or failed.
  using Done = std::function<void(Result<std::size_t>)>;

  virtual ~Stream() = default;
  /// Call once, before any other method.
  virtual void attach(EventLoop& loop) = 0;
  /// Reads at least one byte.
  virtual void read_some(ByteSpan buffer, Done done) = 0;
  /// Writes all of up to kMaxWriteBuffers buffers. Calls `progress` when the peer has accepted a part.
  virtual void write(std::span<const ByteView> buffers, std::function<void()> progress, Done done) = 0;
  /// Signals the end of the data to the peer. Reading continues.
  virtual void shutdown_send() = 0;
  /// Pending operations fail.
  virtual void close() = 0;
};

std::unique_ptr<Stream> make_stream(Transport transport);

}  // namespace sluice::net
