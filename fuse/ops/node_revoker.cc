#include "fuse/ops/node_revoker.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <future>

#include "base/check.h"
#include "base/clock.h"
#include "base/log.h"
#include "storage/wal/write_stop.h"

namespace sluice::fuse {
namespace {

constexpr auto kRevokeWait = std::chrono::seconds(2);
constexpr auto kPoisonInterval = std::chrono::seconds(1);

}  // namespace

NodeRevoker::~NodeRevoker() {
  MutexLock lock(mutex_);
  sweep_ = Sweep::stopped;
  stopped_.notify_all();
}

bool NodeRevoker::run_in_time(std::function<void()> task) {
  const auto packaged = std::make_shared<std::packaged_task<void()>>(std::move(task));
  const std::future<void> done = packaged->get_future();
  tasks_.post([packaged] { (*packaged)(); });
  return done.wait_for(kRevokeWait) == std::future_status::ready;
}

void NodeRevoker::run_and_wait(const std::string& path, std::function<void()> task) {
  if (!run_in_time(std::move(task)))
    LOG_WARN("{}: the connections to the old file were not stopped in time; restart their application", path);
}

void NodeRevoker::revoke(InodeId node, const std::string& path) {
  run_and_wait(path, [this, node, mounted = mountpoint_ + "/" + path] {
    revoking_ = node.value();
    struct stat st{};
    (void)confined::stat(confined::absolute(mounted), st);  // sends GETATTR, and fails
    revoking_ = 0;
  });
}

std::optional<int> NodeRevoker::find_lock(const std::string& path, short type, off_t offset, off_t length) {
  constexpr int kUnknown = -1;
  const auto found = std::make_shared<std::atomic<int>>(kUnknown);
  run_in_time([=, this, mounted = mountpoint_ + "/" + path] {
    const OwnThreads::Scope own(p_.own_threads);
    UniqueFd fd;
    const confined::Path file = p_.serves_locks ? p_.tree.locate(path) : confined::absolute(mounted);
    if (confined::open(file, O_RDONLY, 0, fd) != 0) return;
    struct flock lock{};
    lock.l_type = type;
    lock.l_start = offset;
    lock.l_len = length;
    if (::fcntl(fd.get(), F_OFD_GETLK, &lock) == 0) *found = lock.l_type;
  });
  const int result = *found;
  return result == kUnknown ? std::nullopt : std::optional(result);
}

// If a file's type changes, the kernel marks its inode as bad for good (fuse_make_bad() in fs/fuse/dir.c).
bool NodeRevoker::answer_getattr(Request& request, InodeId node) {
  if (revoking_ != node.value()) return false;
  struct stat st{};
  st.st_mode = S_IFIFO;
  request.attr(st, 0);
  // Record this at once. If the next process revoked the node again, its stat would wait for the directory
  // that the resent request has locked.
  p_.nodes.store_fence_complete(node);
  return true;
}

void NodeRevoker::poison(const NodeView& index) {
  CHECK(index.kind == FileKind::shm);
  run_and_wait(index.names->path, [this, index] { write_poison(index); });
  MutexLock lock(mutex_);
  if (sweep_ != Sweep::idle) return;
  sweep_ = Sweep::running;
  sweeper_.post([this] { sweep(); });
}

void NodeRevoker::write_poison(const NodeView& index) {
  if (!index.file) return;
  auto written = storage::poison_wal_index(index.file->fd.get(), index.names->path);
  if (written.has_error()) return LOG_WARN("{}", written.error().to_string());
  if (*written && index.backing_id == 0) p_.invalidator.store(index.id, **written);
}

// A writer that was in the middle of a commit can overwrite the header once.
void NodeRevoker::sweep() {
  for (;;) {
    std::vector<NodeView> indexes;
    {
      MutexLock lock(mutex_);
      if (sweep_ == Sweep::running) stopped_.wait_until(mutex_, monotonic_now() + kPoisonInterval);
      if (sweep_ == Sweep::stopped) return;
      indexes = p_.nodes.stale_nodes();
      std::erase_if(indexes, [](const NodeView& node) { return node.kind != FileKind::shm || node.linked; });
      if (indexes.empty()) {
        sweep_ = Sweep::idle;
        return;
      }
    }
    for (const NodeView& index : indexes) write_poison(index);
  }
}

}  // namespace sluice::fuse
