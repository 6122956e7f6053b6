#include "net/socket/deadline.h"

namespace sluice::net {

void Deadline::arm() {
  wakes_at_ = limit_;
  if (limit_ == MonotonicTime::max()) return;
  timer_.expires_at(limit_);
  timer_.async_wait([weak = std::weak_ptr(self_)](const error_code& cancelled) {
    const auto self = weak.lock();
    if (cancelled || !self) return;
    Deadline& deadline = **self;
    if (monotonic_now() < deadline.limit_) return deadline.arm();
    deadline.expired_ = true;
    deadline.socket_.close();
  });
}

}  // namespace sluice::net
