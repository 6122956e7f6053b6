// Updates wal-indexes that clients have mapped, on the plain path (decision 0006).
//
// Clients see an update only if it is made through a mapping of the mount's -shm file; a write to the backing
// file would be lost under a page that a reader has dirtied. The node cannot map its own mount: when killed,
// it would hang writing the pages back to the file system that it serves. One child process therefore holds
// the mappings of all databases and applies the updates in order. The child does not hold /dev/fuse, so it
// cannot keep the connection of a dead node open and block on it.
//
//   node                                    child
//   map (descriptor) ───────────────────►   mmap
//   publish: page numbers, header  ─────►   atomic stores, in SQLite's order
//                              ◄─────────   done
//
// Requests are idempotent. If the child dies, the node starts another, resends the files and repeats the
// request. The node holds the SQLite locks throughout, so no client can intervene.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <span>

#include "base/errors.h"
#include "base/fd.h"
#include "base/mutex.h"
#include "storage/wal/index_messages.h"
#include "storage/wal/live_index.h"

namespace sluice::storage {

/// The child: the node's end of a SOCK_SEQPACKET pair whose other end the child has, and its process id.
struct HelperProcess {
  UniqueFd socket;
  int pid = -1;
};

/// Thread-safe. Never call from a FUSE worker: calls wait for the child, which may wait for the mount.
class WalIndexProcess {
 public:
  using Start = std::function<Result<HelperProcess>()>;
  /// The child starts on first use.
  explicit WalIndexProcess(Start start) : start_(std::move(start)) {}
  ~WalIndexProcess();

  /// Registers a -shm file and returns its id. `fd`, opened through the mount, must stay open until remove().
  std::uint32_t add(int fd) EXCLUDES(mutex_);
  void remove(std::uint32_t file) EXCLUDES(mutex_);

  Result<void> map(std::uint32_t file, std::uint32_t blocks) EXCLUDES(mutex_);
  Result<void> publish(std::uint32_t file, std::uint32_t first, std::span<const std::uint32_t> pages,
                       const sqlite::WalIndexHeader& header, std::span<const IndexStore> stores)
      EXCLUDES(mutex_);
  Result<void> store(std::uint32_t file, std::span<const IndexStore> stores) EXCLUDES(mutex_);
  Result<void> erase_header(std::uint32_t file) EXCLUDES(mutex_);

  /// The child's process id, or -1 if none is running. For tests.
  int pid() const EXCLUDES(mutex_);

 private:
  struct Registered {
    int fd = -1;
    std::uint32_t blocks = 0;
    bool known = false;  ///< the current child has the descriptor
  };

  Result<void> call(const IndexRequest& request, std::span<const std::uint32_t> pages) REQUIRES(mutex_);
  Result<void> call_once(const IndexRequest& request, std::span<const std::uint32_t> pages, int fd)
      REQUIRES(mutex_);
  Result<void> start() REQUIRES(mutex_);
  Result<void> map_now(std::uint32_t file, Registered& registered) REQUIRES(mutex_);
  void stop(bool kill) REQUIRES(mutex_);

  const Start start_;
  mutable Mutex mutex_{"WalIndexProcess"};  ///< held while waiting for the child
  HelperProcess process_ GUARDED_BY(mutex_);
  bool lost_ GUARDED_BY(mutex_) = false;  ///< the child died or timed out in the last call
  std::map<std::uint32_t, Registered> files_ GUARDED_BY(mutex_);
  std::uint32_t next_ GUARDED_BY(mutex_) = 0;
};

/// The child's main loop: serves requests until the peer closes `socket`. Returns the exit code.
int serve_wal_index_process(int socket);

}  // namespace sluice::storage
