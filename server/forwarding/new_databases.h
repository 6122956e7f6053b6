// Lets a replica's clients create databases (decision 0023).
//
// An empty database has no WAL, so its first transaction uses a rollback journal. The client needs the write
// token from its first read, because SQLite decides from that read whether the schema exists. The client
// writes the local file, and the node sends the whole file to the primary when the journal ends. After the
// transaction the node empties the file again, and replication fills it as it does for any connection that
// was opened early.
#pragma once

#include <map>

#include "fuse/observer.h"
#include "replication/forwarding/token_holder.h"
#include "storage/mount_access.h"

namespace sluice::server {

/// Thread-safe.
class NewDatabases {
 public:
  NewDatabases(storage::Store& store, replication::TokenHolder& tokens) : store_(store), tokens_(tokens) {}

  /// True if the file `name` has no committed content and is not a local copy of some database.
  bool is_empty(const std::string& name) const EXCLUDES(mutex_);
  /// True if replication has logged the database. Ask only while its applied position is still zero.
  bool is_arriving(const std::string& name) const;
  /// Call after TokenHolder::begin_transaction(), if the primary lacks the database. On an error, it ends
  /// that transaction. `access` must stay valid until end().
  Result<void> begin(const std::string& name, std::uint64_t owner, storage::MountAccess& access)
      EXCLUDES(mutex_);
  /// Empties the file and ends the transaction. False if `owner` is not creating the database.
  bool end(const std::string& name, std::uint64_t owner) EXCLUDES(mutex_);
  /// Returns when replication may create the file: after end(), or after a timeout that makes the client's
  /// further writes fail.
  void await_end(const std::string& name) EXCLUDES(mutex_);

  // These four are fast enough for a FUSE worker.
  bool is_creating(std::string_view name) const EXCLUDES(mutex_);
  /// True from a successful commit() until end().
  bool has_committed(std::string_view name) const EXCLUDES(mutex_);
  /// True if the client that is creating op.database may perform `op`.
  bool allows(const fuse::Op& op) const;
  /// True if `op` ends the journal of a transaction that has written the file.
  bool ends_commit(const fuse::Op& op) const;
  /// Call before such an operation. Errors as for TokenHolder::commit().
  Result<void> commit(const std::string& name) EXCLUDES(mutex_);

 private:
  enum class State {
    open,
    emptying,
    overtaken,  ///< replication has taken the file over
  };
  struct Creation {
    std::uint64_t owner = 0;
    storage::MountAccess* access = nullptr;
    State state = State::open;
    bool committed = false;
  };

  Result<void> send(const std::string& name, const storage::CommitImage& image,
                    const storage::NewDatabase& creation) EXCLUDES(mutex_);
  bool has_journal(const std::string& name) const;
  std::uint64_t size_of(const std::string& name) const;
  Result<void> empty_file(const std::string& name, storage::MountAccess& access) const;

  storage::Store& store_;
  replication::TokenHolder& tokens_;
  mutable Mutex mutex_;
  CondVar changed_;
  unsigned sending_ GUARDED_BY(mutex_) = 0;  ///< calls of TokenHolder::commit()
  std::map<std::string, Creation, std::less<>> creations_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
