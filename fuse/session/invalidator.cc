#include "fuse/session/invalidator.h"

#include <pthread.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <utility>

#include "base/log.h"
#include "fuse/session/lowlevel.h"

namespace sluice::fuse {
namespace {

constexpr auto kBegun = std::chrono::seconds(1);           // wait for the thread to be scheduled
constexpr auto kUnlocked = std::chrono::milliseconds(20);  // pages locked for longer await the reply

void report(const char* what, int rc) {
  // ENOENT: not cached. ENODEV, ENOTCONN: unmounted meanwhile.
  if (rc == 0 || rc == -ENOENT || rc == -ENODEV || rc == -ENOTCONN || rc == -ENOTDIR || rc == -EBADF) return;
  LOG_WARN("{}: kernel notification failed (errno {})", what, -rc);
}

}  // namespace

/// Keeps the session alive while a notification runs.
class Invalidator::Use {
 public:
  explicit Use(Invalidator& owner) : owner_(owner) {
    MutexLock lock(owner_.mutex_);
    session = owner_.session_;
    if (session != nullptr) ++owner_.users_;
  }
  ~Use() {
    if (session == nullptr) return;
    MutexLock lock(owner_.mutex_);
    if (--owner_.users_ == 0) owner_.changed_.notify_all();
  }
  Use(const Use&) = delete;
  Use& operator=(const Use&) = delete;

  fuse_session* session = nullptr;

 private:
  Invalidator& owner_;
};

void Invalidator::start(fuse_session* session) {
  {
    MutexLock lock(mutex_);
    session_ = session;
  }
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "sluice-inval");
}

void Invalidator::stop() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
    session_ = nullptr;
    dropping_.clear();  // wakes the callers of drop()
    waiters_.clear();
    changed_.notify_all();
    while (users_ > 0) changed_.wait(mutex_);  // terminates: the connection is closed or being aborted
  }
  if (thread_.joinable()) thread_.join();
}

void Invalidator::inode(InodeId node, std::uint64_t offset, std::uint64_t length) {
  {
    MutexLock lock(mutex_);
    ++invalidated_[node];
  }
  notify_pages(node, offset, length);
  MutexLock lock(mutex_);
  --invalidated_[node];
}

void Invalidator::assume_invalidated(InodeId node) {
  MutexLock lock(mutex_);
  invalidated_.try_emplace(node);
}

void Invalidator::forget(InodeId node) {
  MutexLock lock(mutex_);
  if (const auto it = invalidated_.find(node); it != invalidated_.end() && it->second == 0)
    invalidated_.erase(it);
}

void Invalidator::after_write(InodeId node, std::uint64_t offset, std::uint64_t length) {
  {
    MutexLock lock(mutex_);
    const auto it = invalidated_.find(node);
    if (it == invalidated_.end()) return;
    if (it->second == 0) invalidated_.erase(it);
  }
  // A WRITE can keep a page locked only if it covers the page partly.
  const auto page_size = static_cast<std::uint64_t>(::getpagesize());
  const bool whole_pages = offset % page_size == 0 && length % page_size == 0;
  drop_and_wait(node, offset, length, whole_pages ? Duration(kBegun) : Duration(kUnlocked));
}

void Invalidator::notify_pages(InodeId node, std::uint64_t offset, std::uint64_t length) {
  const Use use(*this);
  if (use.session == nullptr) return;
  report("invalidate pages",
         fuse_lowlevel_notify_inval_inode(use.session, node.value(), static_cast<off_t>(offset),
                                          static_cast<off_t>(length)));
}

void Invalidator::attributes(InodeId node) {
  const Use use(*this);
  if (use.session != nullptr)
    report("invalidate attributes", fuse_lowlevel_notify_inval_inode(use.session, node.value(), -1, 0));
}

void Invalidator::store(InodeId node, ByteSpan bytes) {
  const Use use(*this);
  if (use.session == nullptr) return;
  fuse_bufvec data{};
  data.count = 1;
  data.buf[0].size = bytes.size();
  data.buf[0].mem = bytes.data();
  report("store a page", fuse_lowlevel_notify_store(use.session, node.value(), 0, &data, FUSE_BUF_NO_SPLICE));
}

void Invalidator::entry(InodeId parent, std::string_view name) {
  const Use use(*this);
  if (use.session == nullptr) return;
  report("invalidate entry",
         fuse_lowlevel_notify_inval_entry(use.session, parent.value(), name.data(), name.size()));
  // The kernel keeps listings as pages of the directory, and drops them only for entries it had cached.
  report("invalidate listing", fuse_lowlevel_notify_inval_inode(use.session, parent.value(), 0, 0));
}

void Invalidator::post(InodeId node) {
  MutexLock lock(mutex_);
  if (stopping_ || std::find(posted_.begin(), posted_.end(), node) != posted_.end()) return;
  posted_.push_back(node);
  changed_.notify_all();
}

void Invalidator::await_earlier() {
  std::future<void> done;
  {
    MutexLock lock(mutex_);
    if (stopping_ || session_ == nullptr) return;
    done = waiters_.emplace_back().get_future();
    changed_.notify_all();
  }
  done.wait();
}

void Invalidator::drop(InodeId node, std::uint64_t offset, std::uint64_t length) {
  drop_and_wait(node, offset, length, kUnlocked);
}

void Invalidator::drop_and_wait(InodeId node, std::uint64_t offset, std::uint64_t length, Duration wait) {
  Dropping dropping{node, offset, length, {}, {}};
  const std::future<void> begun = dropping.begun.get_future();
  const std::future<void> done = dropping.done.get_future();
  {
    MutexLock lock(mutex_);
    if (stopping_ || session_ == nullptr) return;
    dropping_.push_back(std::move(dropping));
    changed_.notify_all();
  }
  if (begun.wait_for(kBegun) == std::future_status::ready) done.wait_for(wait);
}

void Invalidator::run() {
  for (RandomDelay delay;;) {
    std::vector<InodeId> nodes;
    std::vector<Dropping> dropping;
    std::vector<std::promise<void>> waiters;
    {
      MutexLock lock(mutex_);
      while (!stopping_ && posted_.empty() && dropping_.empty() && waiters_.empty()) changed_.wait(mutex_);
      if (stopping_) return;
      nodes.swap(posted_);
      dropping.swap(dropping_);
      waiters.swap(waiters_);
    }
    for (Dropping& one : dropping) {
      one.begun.set_value();
      notify_pages(one.node, one.offset, one.length);
      one.done.set_value();
    }
    if (!nodes.empty()) delay.maybe_sleep();
    for (const InodeId node : nodes) notify_pages(node, 0, 0);
    for (std::promise<void>& waiter : waiters) waiter.set_value();
  }
}

}  // namespace sluice::fuse
