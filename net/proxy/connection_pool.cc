#include "net/proxy/connection_pool.h"

namespace sluice::net {

std::unique_ptr<HttpConnection> ConnectionPool::take(bool skip_closed) {
  while (!idle_.empty()) {
    std::unique_ptr<HttpConnection> connection = std::move(idle_.back().connection);
    idle_.pop_back();
    if (!skip_closed || connection->socket().is_quiet()) return connection;
  }
  return nullptr;
}

void ConnectionPool::put(std::unique_ptr<HttpConnection> connection) {
  constexpr std::size_t kMaxIdle = 256;
  if (idle_.size() == kMaxIdle) idle_.pop_front();
  idle_.push_back({std::move(connection), deadline_in(max_idle_)});
  if (!timer_.armed()) close_expired();
}

void ConnectionPool::close_expired() {
  const MonotonicTime now = monotonic_now();
  while (!idle_.empty() && idle_.front().expires <= now) idle_.pop_front();
  if (!idle_.empty()) timer_.start(idle_.front().expires - now, [this] { close_expired(); });
}

}  // namespace sluice::net
