#include "cluster/election/final_transfer.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "base/log.h"

namespace sluice::cluster {

Result<void> FinalTransfer::wait(const std::vector<Backlog>& awaited) {
  constexpr auto kLogInterval = std::chrono::seconds(5);
  const MonotonicTime now = tasks_.clock().now();
  for (const Backlog& backlog : awaited) {
    CHECK(!backlog.is_empty());
    const std::uint64_t before = std::exchange(progress_[backlog.id], backlog.progress);
    if (backlog.progress != before && backlog.progress != 0) progressed_ = now;
  }
  const auto connected = std::ranges::find_if(awaited, &Backlog::is_connected);
  if (!awaited.empty()) {
    const Backlog& first = connected != awaited.end() ? *connected : awaited.front();
    last_state_ = (first.url.empty() ? to_hex(first.id.value()) : first.url) + " lacks " + first.missing;
  }
  if (connected != awaited.end()) connected_ = now;
  if (now - connected_ >= kReconnectLimit)
    return make_error(Errc::deadline, fmt::format("{}, and there was no connection for {} s", last_state_,
                                                  kReconnectLimit.count()));
  if (now - progressed_ >= kStallLimit)
    return make_error(Errc::deadline, fmt::format("{}, and nothing was transferred for {} s", last_state_,
                                                  kStallLimit.count()));
  if (now - logged_ >= kLogInterval) {
    LOG_INFO("still sending the last commits: {}", last_state_);
    logged_ = now;
  }
  pause_->wait_until(now + backlog_poll_interval(now - began_));
  return {};
}

}  // namespace sluice::cluster
