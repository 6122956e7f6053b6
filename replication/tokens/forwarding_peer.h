// The part of a replication connection that carries forwarded writes (decision 0023).
#pragma once

#include <memory>
#include <string>

#include "base/clock.h"
#include "replication/wire/frames.h"

namespace sluice::replication {

/// The node at the other end of one connection. Thread-safe.
class ForwardingPeer {
 public:
  ForwardingPeer(std::string name, Epoch epoch) : name_(std::move(name)), epoch_(epoch) {}
  virtual ~ForwardingPeer() = default;

  /// For messages and the status.
  const std::string& name() const { return name_; }
  /// The primary's epoch.
  Epoch epoch() const { return epoch_; }
  /// Sends in the order of the calls, and drops the frame if the connection has ended. Does not block.
  virtual void send(const Message& message, ByteView payload = {}) = 0;

 private:
  const std::string name_;
  const Epoch epoch_;
};

using PeerPtr = std::shared_ptr<ForwardingPeer>;

/// Receives the events of connections, in order for each connection. No method may block.
class ForwardingHandler {
 public:
  virtual ~ForwardingHandler() = default;
  virtual void connected(const PeerPtr& /*peer*/) {}
  /// is_forwarding_frame(message) holds, or it is FileData that later frames wait for. Frames that do not fit
  /// the handler's state are ignored.
  virtual void received(const PeerPtr& peer, const Message& message, ByteView payload) = 0;
  virtual void disconnected(const PeerPtr& peer) = 0;
};

inline bool is_forwarding_frame(const Message& message) {
  return std::holds_alternative<TokenFrame>(message) || std::holds_alternative<CommitFrame>(message) ||
         std::holds_alternative<NameRequest>(message) || std::holds_alternative<NameReply>(message);
}

/// A node that has or awaits a token shows this often that it still works.
inline constexpr Duration kKeepaliveInterval = std::chrono::milliseconds(250);
/// The number of CommitFrames that may be unanswered.
inline constexpr std::size_t kCommitWindow = 8;

}  // namespace sluice::replication
