#pragma once

#include "base/mutex.h"
#include "replication/tokens/forwarding_peer.h"
#include "replication/wire/connection.h"

namespace sluice::replication {

/// Lets any thread send on a Connection.
class ConnectionPeer final : public ForwardingPeer {
 public:
  ConnectionPeer(EventLoop& loop, std::weak_ptr<Connection> connection, std::string name, Epoch epoch)
      : ForwardingPeer(std::move(name), epoch), loop_(&loop), connection_(std::move(connection)) {}

  void send(const Message& message, ByteView payload) override EXCLUDES(mutex_);
  /// Must be called before the loop is destroyed.
  void close() EXCLUDES(mutex_);

 private:
  Mutex mutex_{"ConnectionPeer"};
  EventLoop* loop_ GUARDED_BY(mutex_);
  const std::weak_ptr<Connection> connection_;
};

}  // namespace sluice::replication
