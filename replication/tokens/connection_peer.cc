#include "replication/tokens/connection_peer.h"

namespace sluice::replication {

void ConnectionPeer::send(const Message& message, ByteView payload) {
  const auto frame = std::make_shared<Bytes>();
  append_frame(*frame, message, payload);
  MutexLock lock(mutex_);
  if (loop_ == nullptr) return;
  loop_->post([weak = connection_, frame] {
    if (const auto connection = weak.lock()) connection->send(frame);
  });
}

void ConnectionPeer::close() {
  MutexLock lock(mutex_);
  loop_ = nullptr;
}

}  // namespace sluice::replication
