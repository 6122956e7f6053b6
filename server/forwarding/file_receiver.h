// Receives the new versions of ordinary files that the replicas' clients have written
// (docs/internals/files.md).
#pragma once

#include <cerrno>
#include <map>

#include "replication/tokens/forwarding_peer.h"
#include "storage/quorum_waiter.h"
#include "storage/tree/content/staged_file.h"
#include "storage/tree/manifest_recorder.h"

namespace sluice::server {

/// The primary's answer to a request about a file's content. It travels in NameReply::error.
enum class FileAnswer : int {
  ok = 0,
  removed = ENOENT,         ///< no file has the id
  other_base = ESTALE,      ///< the file no longer has the bytes to which the pieces refer
  not_durable = ETIMEDOUT,  ///< the primary has the version, but its disk or the quorum may lack it
  no_space = ENOSPC,
  read_only = EROFS,  ///< the sender may not write
  failed = EIO,
  not_primary = ENOTCONN,
  lost = ECONNRESET,  ///< no answer has come, so the outcome is unknown
};

/// Thread-safe.
class FileReceiver {
 public:
  /// `quorum` is nullptr without `sync`. An fsync waits for it, and a close too if `holds_closes`. The
  /// arguments outlive this object.
  FileReceiver(storage::Store& store, const storage::ManifestRecorder& recorder,
               storage::QuorumWaiter* quorum, bool holds_closes)
      : store_(store), recorder_(recorder), quorum_(quorum), holds_closes_(holds_closes) {}
  ~FileReceiver() { disconnected(nullptr); }

  /// Carries out a NameRequest that writes, refreshes or finds a file. The replica's kernel has checked the
  /// client's rights when it opened the file. Blocks.
  FileAnswer run(const replication::ForwardingPeer* peer, const replication::NameRequest& request,
                 ByteView payload, storage::MountAccess& access) EXCLUDES(mutex_);
  /// Drops the unfinished versions of `peer`, or with nullptr all of them.
  void disconnected(const replication::ForwardingPeer* peer) EXCLUDES(mutex_);

 private:
  using Key = std::pair<const replication::ForwardingPeer*, std::uint64_t>;  ///< with FilePiece::transfer

  Result<void> write(const Key& key, const replication::NameRequest& request, ByteView payload,
                     storage::MountAccess& access) EXCLUDES(mutex_);

  storage::Store& store_;
  const storage::ManifestRecorder& recorder_;
  storage::QuorumWaiter* const quorum_;
  const bool holds_closes_;
  Mutex mutex_{"FileReceiver"};
  std::map<Key, storage::StagedFile> unfinished_ GUARDED_BY(mutex_);  ///< between two pieces
};

}  // namespace sluice::server
