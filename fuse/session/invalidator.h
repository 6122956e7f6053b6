// Invalidates kernel caches. A notification can wait for requests in progress, so it must never run on a FUSE
// worker or under a lock that a request handler takes.
#pragma once

#include <cstdint>
#include <future>
#include <map>
#include <string_view>
#include <thread>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/test_hooks.h"
#include "fuse/files/inode_table.h"

struct fuse_session;

namespace sluice::fuse {

/// Thread-safe.
class Invalidator {
 public:
  /// No notification is sent before start() or after stop().
  Invalidator() = default;
  ~Invalidator() { stop(); }

  void start(fuse_session* session) EXCLUDES(mutex_);
  void stop() EXCLUDES(mutex_);

  /// Synchronously drops the attributes and the pages in [offset, offset + length); length 0 means to the
  /// end.
  void inode(InodeId node, std::uint64_t offset, std::uint64_t length) EXCLUDES(mutex_);
  /// Synchronously drops only the attributes. Waits for no request, so it is safe in a handler.
  void attributes(InodeId node) EXCLUDES(mutex_);
  /// Synchronously overwrites the start of the cached file, which clients may have mapped.
  void store(InodeId node, ByteSpan bytes) EXCLUDES(mutex_);
  /// Synchronously drops the directory entry and the parent's listing.
  void entry(InodeId parent, std::string_view name) EXCLUDES(mutex_);
  /// Asynchronously drops all cached data of `node`, including a directory's listing. Safe in a handler.
  /// Duplicate requests are merged.
  void post(InodeId node) EXCLUDES(mutex_);
  /// Blocks until the earlier calls of post() and drop() have taken effect, or until stop().
  void await_earlier() EXCLUDES(mutex_);
  /// Drops the pages in [offset, offset + length) for a handler that has not replied yet. Waits only briefly:
  /// pages that the request itself has locked are dropped just after the reply.
  void drop(InodeId node, std::uint64_t offset, std::uint64_t length) EXCLUDES(mutex_);

  /// Call after a WRITE has reached the backing file, and before its reply. The kernel caches a WRITE's pages
  /// before it sends the request, so this can happen:
  ///
  ///   writer                   others
  ///   fills the cached page
  ///                            inode() drops the page
  ///                            a READ caches the old content again
  ///   the node writes the file
  ///
  /// A file has one WRITE at a time. This function therefore drops the pages of each WRITE that overlaps a
  /// call of inode(), and of the first one after it.
  void after_write(InodeId node, std::uint64_t offset, std::uint64_t length) EXCLUDES(mutex_);
  /// After a hot restart: the previous process may have called inode() for `node`.
  void assume_invalidated(InodeId node) EXCLUDES(mutex_);
  /// Call when the kernel has forgotten `node`.
  void forget(InodeId node) EXCLUDES(mutex_);

 private:
  class Use;
  struct Dropping {
    InodeId node;
    std::uint64_t offset = 0;
    std::uint64_t length = 0;
    std::promise<void> begun;
    std::promise<void> done;
  };
  void notify_pages(InodeId node, std::uint64_t offset, std::uint64_t length) EXCLUDES(mutex_);
  void drop_and_wait(InodeId node, std::uint64_t offset, std::uint64_t length, Duration wait)
      EXCLUDES(mutex_);
  void run();

  Mutex mutex_{"Invalidator"};
  CondVar changed_;
  fuse_session* session_ GUARDED_BY(mutex_) = nullptr;
  unsigned users_ GUARDED_BY(mutex_) = 0;  // calls that are using session_
  bool stopping_ GUARDED_BY(mutex_) = false;
  std::vector<InodeId> posted_ GUARDED_BY(mutex_);
  std::vector<Dropping> dropping_ GUARDED_BY(mutex_);
  std::vector<std::promise<void>> waiters_ GUARDED_BY(mutex_);  ///< of await_earlier()
  /// The nodes whose next WRITE after_write() has to drop, with the number of inode() calls in progress.
  std::map<InodeId, unsigned> invalidated_ GUARDED_BY(mutex_);
  std::thread thread_;
};

}  // namespace sluice::fuse
