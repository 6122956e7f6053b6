#include "fuse/ops/stale_retries.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace sluice::fuse {
namespace {

constexpr auto kRetryTime = std::chrono::milliseconds(500);
constexpr std::size_t kMaxHeldFiles = 256;

}  // namespace

void StaleRetries::refuse(Request& request, std::string fetched) {
  {
    MutexLock lock(mutex_);
    retries_[request.thread_id()] = {{}, deadline_in(kRetryTime), std::move(fetched)};
  }
  timer_.schedule("", deadline_in(kRetryTime));
  request.error(ESTALE);
}

// SQLite's fstat(2) has to fail (I11). The request is none if the node is not open, or if the thread's own
// lookup has left the kernel without attributes, so that it must ask for them next.
std::optional<struct stat> StaleRetries::take_attributes(pid_t thread, InodeId node) {
  std::optional<EntryReply> found;
  std::ptrdiff_t holds = 0;
  {
    MutexLock lock(mutex_);
    const auto retry = retries_.find(thread);
    if (retry == retries_.end()) return std::nullopt;
    const std::optional<EntryReply>& last = retry->second.found;
    if (!last || last->node != node) return std::nullopt;
    found = std::exchange(retry->second.found, std::nullopt);
    holds = std::ranges::count(held_, node, &Retry::node);
  }
  const auto view = open_nodes_.find_node(node);
  if (!found) return std::nullopt;
  const bool follows_lookup = thread != 0 && found->attr_timeout_s == 0;
  return follows_lookup || (view && std::cmp_less_equal(view->opens, holds)) ? std::optional(found->attr)
                                                                             : std::nullopt;
}

void StaleRetries::remember(pid_t thread, const EntryReply& reply) {
  MutexLock lock(mutex_);
  if (const auto it = retries_.find(thread); it != retries_.end()) it->second.found = reply;
}

void StaleRetries::forget(pid_t thread) {
  MutexLock lock(mutex_);
  if (thread != 0) retries_.erase(thread);  // see hold()
}

bool StaleRetries::is_retrying(pid_t thread) const {
  MutexLock lock(mutex_);
  const auto it = retries_.find(thread);
  return it != retries_.end() && it->second.node == InodeId();
}

bool StaleRetries::hold(pid_t thread, InodeId node) {
  OpenState state;
  if (const int err = open_nodes_.open_node(node, false, state); err != 0) return err != ESTALE;
  InodeId oldest;
  {
    MutexLock lock(mutex_);
    held_.push_back({node, deadline_in(kRetryTime)});
    // All clients in other PID namespaces have the ID 0, so any of their lookups may be the retry. take()
    // must not mistake a first attempt for one, because that open could get an outdated version of the file.
    if (thread != 0) retries_[thread] = {node, held_.back().expires, retries_[thread].fetched};
    if (held_.size() > kMaxHeldFiles) {
      oldest = held_.front().node;
      held_.erase(held_.begin());
    }
    CHECK(held_.size() <= kMaxHeldFiles);
  }
  timer_.schedule("", deadline_in(kRetryTime));
  if (oldest != InodeId()) open_nodes_.close_node(oldest);
  return true;
}

StaleRetries::Attempt StaleRetries::take(pid_t thread, const NodeView& node) {
  MutexLock lock(mutex_);
  const auto it = retries_.find(thread);
  if (it == retries_.end()) return Attempt::first;
  const std::string fetched = std::exchange(it->second.fetched, {});
  if (it->second.node != node.id) return Attempt::first;
  retries_.erase(it);
  // A node with hard links shows any one of its names.
  return !fetched.empty() && (node.shared || fetched == node.names->path) ? Attempt::retry_after_fetch
                                                                          : Attempt::retry;
}

void StaleRetries::release_expired() {
  const MonotonicTime now = monotonic_now();
  std::vector<InodeId> expired;
  {
    MutexLock lock(mutex_);
    std::erase_if(retries_, [now](const auto& entry) { return entry.second.expires <= now; });
    for (; !held_.empty() && held_.front().expires <= now; held_.erase(held_.begin()))
      expired.push_back(held_.front().node);
    if (!retries_.empty() || !held_.empty()) timer_.schedule("", now + kRetryTime);
  }
  for (const InodeId node : expired) open_nodes_.close_node(node);
}

}  // namespace sluice::fuse
