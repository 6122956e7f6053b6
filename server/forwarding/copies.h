// Forwards the databases that programs such as cp, mv and tar write to a replica (decision 0029).
//
// A copy begins with a write of SQLite's header to an empty file, or with the truncation of a database to
// nothing. Its writes go to a PendingFile. When the program syncs or closes the whole file, the node sends it
// to the primary, and answers once replication has put it in place here. Until then, no node's database
// changes.
#pragma once

#include <map>

#include "fuse/observer.h"
#include "replication/forwarding/token_holder.h"
#include "server/forwarding/replica_databases.h"

namespace sluice::server {

/// Thread-safe.
class Copies {
 public:
  /// A copy waits for a primary for up to `write_wait`.
  Copies(const ReplicaDatabases& databases, replication::TokenHolder& tokens, Duration write_wait)
      : databases_(databases), tokens_(tokens), write_wait_(write_wait) {}

  /// See fuse::WriteForwarding::run_pending().
  std::optional<int> run(const fuse::Op& op) EXCLUDES(mutex_);
  /// Ends the copy of a released handle, if it has one, on the pool that `pool` returns. Does not block.
  void released(std::uint64_t handle, const std::function<ThreadPool&()>& pool) EXCLUDES(mutex_);
  /// Waits for that work. It ends soon after cancel_all() and TokenHolder::release_all().
  void await_releases() EXCLUDES(mutex_);
  /// Waits until the copy to `name` has ended, if its program has closed the file or does so in a moment.
  void await_release(std::string_view name) EXCLUDES(mutex_);
  /// Discards every copy. Their programs get an error.
  void cancel_all() EXCLUDES(mutex_);

  // These are fast enough for a FUSE worker.
  bool may_block(const fuse::Op& op) const EXCLUDES(mutex_);
  bool is_copier(const fuse::Op& op) const EXCLUDES(mutex_);
  /// True if the program has closed its copy to `name`, and the copy has not ended yet.
  bool is_ending(std::string_view name) const EXCLUDES(mutex_);
  /// nullptr unless the database is being copied.
  std::shared_ptr<storage::PendingFile> pending_file(std::string_view name) const EXCLUDES(mutex_);

 private:
  struct Copy {
    std::shared_ptr<storage::PendingFile> file;
    storage::NewDatabase::Copier copier{};
    bool is_new = false;       ///< the database did not exist when the copy began
    bool has_failed = false;   ///< it lacks a write, and must not be sent
    bool is_released = false;  ///< the program has closed the file
  };

  std::optional<int> begin(const fuse::Op& op) EXCLUDES(mutex_);
  // These three return 0 or an errno.
  int store(const fuse::Op& op, storage::PendingFile& file) EXCLUDES(mutex_);
  int sync(const fuse::Op& op, const storage::PendingFile& file) EXCLUDES(mutex_);
  int finish(const std::string& name) EXCLUDES(mutex_);
  Result<void> send(const std::string& name, const Copy& copy) EXCLUDES(mutex_);
  Result<void> await_token(const std::string& name) EXCLUDES(mutex_);
  bool opens_emptied_file(const fuse::Op& op) const EXCLUDES(mutex_);
  bool has_failed(std::string_view name) const EXCLUDES(mutex_);
  void discard(const std::string& name, const std::shared_ptr<storage::PendingFile>& file) EXCLUDES(mutex_);

  const ReplicaDatabases& databases_;
  replication::TokenHolder& tokens_;
  const Duration write_wait_;
  mutable Mutex mutex_;
  CondVar changed_;
  unsigned releases_ GUARDED_BY(mutex_) = 0;  ///< tasks of released()
  std::map<std::string, Copy, std::less<>> copies_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
