// A manually controlled end of a replication stream, for sending protocol violations.
#pragma once

#include <optional>

#include "replication/wire/frames.h"
#include "tests/unit/replication/test_primary.h"

namespace sluice::replication::testing {

class RawPeer {
 public:
  explicit RawPeer(UniqueFd socket) : socket_(std::move(socket)) {}
  /// Connects and asks for the upgrade, as a replica.
  static RawPeer to_primary(std::uint16_t port);

  /// Reads up to the empty line (an HTTP request or answer).
  std::string read_head();
  void send(ByteView bytes);
  void send(const Message& message, ByteView payload = {});
  /// Sends a frame up to `times` times. Returns false as soon as the other side has read nothing for half a
  /// second, which may leave a part of a frame unsent.
  bool flood(const Message& message, ByteView payload, std::size_t times);
  /// Sends Hello and an empty list of positions.
  void greet(NodeId node_id = NodeId(77));
  /// Returns the next frame other than a heartbeat, or nullopt on a close or timeout.
  std::optional<Message> read(std::chrono::milliseconds limit = std::chrono::seconds(10));
  /// Reads until a frame of type M arrives. Returns nullopt on a close or timeout.
  template <class M>
  std::optional<M> read_until(std::chrono::milliseconds limit = std::chrono::seconds(10)) {
    while (auto message = read(limit))
      if (M* found = std::get_if<M>(&*message)) return *found;
    return std::nullopt;
  }
  /// True if the peer closes the connection within `limit`.
  bool closed(std::chrono::milliseconds limit = std::chrono::seconds(10));
  Bytes& payload() { return payload_; }

 private:
  bool fill(std::chrono::milliseconds limit);

  UniqueFd socket_;
  std::unique_ptr<FrameReader> reader_ = std::make_unique<FrameReader>();
  Bytes payload_;  // of the last frame read
};

}  // namespace sluice::replication::testing
