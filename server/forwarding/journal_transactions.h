// Forwards the transactions that a replica's clients run with a rollback journal (decision 0029). That
// includes the first transaction of every database, because an empty database has no WAL.
//
//   1. The client gets RESERVED together with the write token. On an empty database it gets the token with
//      SHARED, because SQLite decides from its first read whether the schema exists.
//   2. It writes its journal as usual. Its writes to the database go to a PendingFile.
//   3. At its sync of the database, or else at the end of its journal, the node sends the commit.
//   4. The commit returns on the stream. The node logs it and writes it to the file, under the client's
//      EXCLUSIVE lock, and then lets the client continue.
//   5. The client releases its lock. The node discards any writes that were not committed, and their journal.
#pragma once

#include <map>
#include <set>

#include "fuse/observer.h"
#include "replication/tokens/token_holder.h"
#include "server/forwarding/replica_databases.h"

namespace sluice::server {

/// Thread-safe.
class JournalTransactions {
 public:
  JournalTransactions(const ReplicaDatabases& databases, replication::TokenHolder& tokens)
      : databases_(databases), tokens_(tokens) {}

  /// Call after TokenHolder::begin_transaction(). On an error, it ends that transaction. Errc::busy if the
  /// client has to try again.
  Result<void> begin(const std::string& name, std::uint64_t owner, Epoch epoch) EXCLUDES(mutex_);
  /// Also calls TokenHolder::end_transaction(). False if `owner` has no transaction.
  bool end(const std::string& name, std::uint64_t owner) EXCLUDES(mutex_);
  /// Before a promotion: ends every transaction. Fences the connections of those that are still open at
  /// `deadline`, because a primary would commit them without their pending writes.
  void end_all(MonotonicTime deadline) EXCLUDES(mutex_);
  /// See fuse::WriteForwarding::run_pending().
  std::optional<int> run(const fuse::Op& op, FunctionRef<int()> perform) EXCLUDES(mutex_);

  // These are fast enough for a FUSE worker.
  bool is_owner(const std::string& name, std::uint64_t owner) const EXCLUDES(mutex_);
  /// True from a transaction's first write until its end. No other client may begin to read meanwhile.
  bool has_written(std::string_view name) const EXCLUDES(mutex_);
  bool ends_commit(const fuse::Op& op) const EXCLUDES(mutex_);
  /// See storage::ReplicaListener.
  bool awaits_commit(const std::string& name, const Pos& pos) const EXCLUDES(mutex_);
  std::shared_ptr<const storage::PendingFile> pending_file(std::string_view name) const EXCLUDES(mutex_);

 private:
  enum class State {
    reading,
    writing,
    committing,
    /// The commit has shrunk the file, and its journal has not ended. A rollback would corrupt the database,
    /// because SQLite does not journal the pages that it cuts off after the commit.
    truncated,
    failed,  ///< further writes fail
    ending,
  };
  struct Transaction {
    std::uint64_t owner = 0;
    Epoch epoch{};
    std::shared_ptr<storage::PendingFile> file{};
    Pos base{};      ///< the content of the database file; Pos{} if it is empty
    Pos expected{};  ///< while it is committing; Pos{} for a creation
    State state = State::reading;
    std::optional<std::uint64_t> writer{};   ///< the handle of the last write
    std::set<std::string> super_journals{};  ///< those that any client has created in the mount meanwhile
  };

  Result<void> open(const std::string& name, std::uint64_t owner, Epoch epoch) EXCLUDES(mutex_);
  std::optional<Transaction> find(std::string_view name) const EXCLUDES(mutex_);
  /// Applies `change`, unless the transaction has failed or ended. Returns whether it did.
  bool update(const std::string& name, FunctionRef<void(Transaction&)> change) EXCLUDES(mutex_);
  std::optional<int> run_on_database(const fuse::Op& op, const Transaction& transaction) EXCLUDES(mutex_);
  std::optional<int> run_on_super_journal(const fuse::Op& op, FunctionRef<int()> perform) EXCLUDES(mutex_);
  /// Returns 0 or an errno.
  int commit(const std::string& name) EXCLUDES(mutex_);
  Result<Pos> send(const std::string& name, const Transaction& transaction) EXCLUDES(mutex_);
  Result<Pos> send_whole_file(const std::string& name, const storage::PendingFile& file);
  std::string super_journal_of(const std::string& name) const;
  void discard_writes(const std::string& name) const;

  const ReplicaDatabases& databases_;
  storage::Store& store_ = databases_.store();
  replication::TokenHolder& tokens_;
  mutable Mutex mutex_{"JournalTransactions"};
  CondVar ended_;
  std::map<std::string, Transaction, std::less<>> transactions_ GUARDED_BY(mutex_);
};

}  // namespace sluice::server
