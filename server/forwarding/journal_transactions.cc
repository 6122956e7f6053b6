#include "server/forwarding/journal_transactions.h"

#include "base/check.h"
#include "base/log.h"
#include "storage/sqlite/journal.h"
#include "storage/tree/placement.h"
#include "storage/tree/super_journal.h"

namespace sluice::server {

using fuse::FileKind;
using fuse::OpKind;

// ---- beginning and ending ----

Result<void> JournalTransactions::begin(const std::string& name, std::uint64_t owner, Epoch epoch) {
  Result<void> opened = open(name, owner, epoch);
  if (opened.has_error()) tokens_.end_transaction(name);
  return opened;
}

Result<void> JournalTransactions::open(const std::string& name, std::uint64_t owner, Epoch epoch) {
  // A hot restart forgets a transaction, but its client keeps the lock. Its commit must not pass for this
  // one's.
  if (storage::has_reserved_lock(store_.backing_path(name)))
    return make_error(Errc::busy, name + ": another client is writing");
  Transaction transaction{owner, epoch};
  if (databases_.is_logged(name)) {
    const auto database = databases_.find_forwarding(name);
    if (database == nullptr) return make_error(Errc::busy, name + " is not open yet");
    TRY_ASSIGN(transaction.base, database->begin_journal_transaction(epoch));
  } else if (!databases_.is_empty(name)) {
    return make_error(Errc::read_only, name + " exists only on this node");
  } else if (databases_.has_journal_content(name)) {
    discard_writes(name);
  }
  if (!storage::Placement{store_}.has_client_journal(name))
    TRY(store_.markers().create(storage::Marker::client_journal, name));
  TRY_ASSIGN(transaction.file, storage::PendingFile::open(store_, name));
  MutexLock lock(mutex_);
  if (!transactions_.emplace(name, std::move(transaction)).second)
    return make_error(Errc::busy, name + ": another client is writing");
  return {};
}

bool JournalTransactions::end(const std::string& name, std::uint64_t owner) {
  Transaction last;
  {
    MutexLock lock(mutex_);
    const auto it = transactions_.find(name);
    if (it == transactions_.end() || it->second.owner != owner) return false;
    if (it->second.state == State::ending) return true;
    last = it->second;
    it->second.state = State::ending;
  }
  const auto database = last.state != State::reading ? databases_.find_forwarding(name) : nullptr;
  if (database != nullptr) database->end_journal_transaction();
  const bool has_uncommitted_writes = last.file->is_dirty();
  last.file->clear();
  if (has_uncommitted_writes || databases_.has_journal_content(name)) discard_writes(name);
  // The next writer needs both the token and the name.
  MutexLock lock(mutex_);
  CHECK(transactions_.at(name).owner == owner && transactions_.at(name).state == State::ending);
  tokens_.end_transaction(name);
  transactions_.erase(name);
  ended_.notify_all();
  return true;
}

// The kernel has cached the client's writes. The journal would make the next client write the file.
void JournalTransactions::discard_writes(const std::string& name) const {
  storage::MountAccess* const access = databases_.access();
  access->invalidate(name, 0, 0);
  if (!databases_.has_journal_content(name)) return;
  const Result<void> dropped = storage::Placement{store_, access}.drop_journal(name);
  if (dropped.has_error())
    LOG_ERROR("{}: cannot remove a client's journal: {}", name, dropped.error().message);
}

void JournalTransactions::end_all(MonotonicTime deadline) {
  std::map<std::string, Transaction, std::less<>> open;
  {
    MutexLock lock(mutex_);
    while (!transactions_.empty() && ended_.wait_until(mutex_, deadline)) {
    }
    open = transactions_;
  }
  for (const auto& entry : open) {
    const std::string& name = entry.first;
    LOG_WARN("{}: a client's transaction is still open at a promotion; fencing the connections", name);
    // The replica's own descriptors are fenced too, so it has to open the database again.
    const auto database = databases_.position(name) != Pos{} ? databases_.find_forwarding(name) : nullptr;
    const Result<void> discarded =
        storage::discard_journal(store_, store_.backing_path(name) + "-journal", [&] {
          if (database == nullptr || database->disconnect().has_error())
            ignore_error(databases_.access()->supersede(name, [] { return Result<void>(); }),
                         "an empty change cannot fail");
          end(name, entry.second.owner);
          return Result<void>();
        });
    if (discarded.has_error()) LOG_ERROR("{}: {}", name, discarded.error().message);
  }
  MutexLock lock(mutex_);
  while (!transactions_.empty())
    ended_.wait(mutex_);  // another thread is in end(), which waits only for the disk
}

// ---- state ----

std::optional<JournalTransactions::Transaction> JournalTransactions::find(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = transactions_.find(name);
  return it != transactions_.end() ? std::optional(it->second) : std::nullopt;
}

bool JournalTransactions::update(const std::string& name, FunctionRef<void(Transaction&)> change) {
  MutexLock lock(mutex_);
  const auto it = transactions_.find(name);
  if (it == transactions_.end() || it->second.state >= State::failed) return false;
  change(it->second);
  CHECK(it->second.state != State::ending);  // only end() begins that state
  return true;
}

bool JournalTransactions::is_owner(const std::string& name, std::uint64_t owner) const {
  const auto transaction = find(name);
  return transaction && transaction->owner == owner && transaction->state != State::ending;
}

bool JournalTransactions::has_written(std::string_view name) const {
  const auto transaction = find(name);
  return transaction && transaction->writer.has_value();
}

bool JournalTransactions::awaits_commit(const std::string& name, const Pos& pos) const {
  const auto transaction = find(name);
  return transaction && transaction->state == State::committing &&
         (transaction->base == Pos{} || transaction->expected == pos);
}

std::shared_ptr<const storage::PendingFile> JournalTransactions::pending_file(std::string_view name) const {
  const auto transaction = find(name);
  return transaction && transaction->file->is_dirty() ? transaction->file : nullptr;
}

std::string JournalTransactions::super_journal_of(const std::string& name) const {
  return value_or(storage::read_super_journal_id(store_, name), std::string(),
                  "an unreadable journal joins no transaction");
}

// ---- the client's operations ----

bool JournalTransactions::ends_commit(const fuse::Op& op) const {
  if (op.file == FileKind::super_journal) return op.kind == OpKind::unlink;
  const bool may_end = op.file == FileKind::journal
                           ? fuse::ends_journal(op)
                           : op.file == FileKind::database && op.kind == OpKind::fsync;
  return may_end && pending_file(op.database) != nullptr;
}

std::optional<int> JournalTransactions::run(const fuse::Op& op, FunctionRef<int()> perform) {
  if (op.write_only || op.by_path || op.kind == OpKind::rename) return std::nullopt;
  if (op.file == FileKind::super_journal) return run_on_super_journal(op, perform);
  if (op.file != FileKind::database && op.file != FileKind::journal) return std::nullopt;
  const std::string name(op.database);
  const auto transaction = find(name);
  if (op.file == FileKind::database) return transaction ? run_on_database(op, *transaction) : std::nullopt;
  if (!transaction) {
    if (op.kind != OpKind::unlink || !storage::Placement{store_}.has_client_journal(name))
      return std::nullopt;
    // The removal would complete a commit whose writes a hot restart or a fence has discarded.
    return databases_.has_journal_content(name) ? EIO : perform();
  }
  if (transaction->state >= State::failed) return op.write_access || fuse::ends_journal(op) ? EIO : perform();
  if (op.kind == OpKind::create && !databases_.has_replicated_directory(name)) return EACCES;
  if (op.kind == OpKind::write && storage::names_foreign_super_journal(store_, name, op.data)) return EIO;
  if (!fuse::ends_journal(op)) return perform();
  int err = commit(name);
  if (err == 0) err = perform();
  if (err == 0)
    update(name, [](Transaction& current) {
      if (current.state == State::truncated) current.state = State::writing;
    });
  return err;
}

std::optional<int> JournalTransactions::run_on_database(const fuse::Op& op, const Transaction& transaction) {
  CHECK(op.file == FileKind::database && transaction.file != nullptr);
  const std::string name(op.database);
  if (op.kind == OpKind::fsync) {
    if (op.handle != transaction.writer) return 0;  // another program can sync the file at any time
    // A transaction commits at the removal of its super-journal. If this node will not see that removal, this
    // sync is the last request whose error SQLite reports.
    return transaction.super_journals.contains(super_journal_of(name)) ? 0 : commit(name);
  }
  if (op.kind != OpKind::write && op.kind != OpKind::truncate) return std::nullopt;
  // SQLite shrinks the file after the commit, when the backfill has done so already.
  if (op.kind == OpKind::truncate &&
      value_or(transaction.file->size(), op.size + 1, "the truncation then counts as a change") == op.size)
    return 0;
  if (transaction.state == State::truncated) {
    LOG_WARN("{}: a client's COMMIT has failed, but has taken effect in this database", name);
    update(name, [](Transaction& current) { current.state = State::failed; });
    return EIO;
  }
  if (op.kind == OpKind::write && !transaction.file->is_dirty() && !databases_.has_journal_content(name)) {
    LOG_WARN("{}: a client of a replica needs a journal on disk; do not use journal_mode MEMORY or OFF",
             name);
    return EROFS;
  }
  const bool is_open = update(name, [&](Transaction& current) {
    current.state = State::writing;
    if (op.kind == OpKind::write || !current.writer) current.writer = op.handle;
  });
  if (!is_open) return EIO;
  const Result<void> stored = op.kind == OpKind::write ? transaction.file->write(op.offset, op.data)
                                                       : transaction.file->truncate(op.size);
  if (stored.has_value()) return 0;
  return stored.error().code == Errc::no_space ? ENOSPC : EIO;
}

// The databases commit one after the other (decision 0025). After an error, SQLite rolls all of them back,
// which is a further commit for those that have succeeded. That fails for one that was created or has shrunk.
std::optional<int> JournalTransactions::run_on_super_journal(const fuse::Op& op, FunctionRef<int()> perform) {
  CHECK(op.file == FileKind::super_journal);
  const std::string base = storage::super_journal_id(op.path);
  std::vector<std::string> names;
  {
    MutexLock lock(mutex_);
    for (auto& [name, transaction] : transactions_) {
      names.push_back(name);
      if (op.kind == OpKind::create) transaction.super_journals.insert(base);
      if (op.kind == OpKind::unlink) transaction.super_journals.erase(base);
    }
  }
  if (op.kind != OpKind::unlink) return perform();
  const auto names_it = [&](const std::string& name) { return storage::takes_part(store_, name, op.path); };
  // SQLite ignores errors after this removal, so it must fail if a hot restart has lost one of the
  // transactions.
  for (const auto& database : store_.list())
    if (!find(database->name()) && names_it(database->name())) return EIO;
  for (const std::string& name : names)
    if (const int err = names_it(name) ? commit(name) : 0; err != 0) return err;
  return perform();
}

// ---- commits ----

int JournalTransactions::commit(const std::string& name) {
  const auto transaction = find(name);
  if (!transaction || transaction->state >= State::failed) return EIO;
  if (!transaction->file->is_dirty()) return 0;
  const Result<Pos> pos = send(name, *transaction);
  if (pos.has_error()) {
    LOG_WARN("{}: a forwarded commit failed, and may or may not take effect: {}", name, pos.error().message);
    update(name, [](Transaction& current) { current.state = State::failed; });
    tokens_.abandon(name);  // this node may be behind the primary now
    return EIO;
  }
  const Result<std::uint64_t> before = transaction->file->size();
  transaction->file->clear();
  const Result<std::uint64_t> after = transaction->file->size();
  const bool keeps_pages = before.has_value() && after.has_value() && *after >= *before;
  update(name, [&](Transaction& current) {
    current.state = keeps_pages ? State::writing : State::truncated;
    current.base = *pos;
  });
  return 0;
}

Result<Pos> JournalTransactions::send(const std::string& name, const Transaction& transaction) {
  CHECK(transaction.state < State::failed);
  TRY_ASSIGN(const std::uint64_t size, transaction.file->size());
  const bool creates = transaction.base == Pos{};
  if (creates && size == 0) return Pos{};  // it has been rolled back
  storage::JournalCommit change;
  if (!creates) {
    const auto database = databases_.find_forwarding(name);
    if (database == nullptr) return make_error(Errc::unavailable, "this node is changing its role");
    TRY_ASSIGN(change, database->make_journal_commit(*transaction.file, transaction.base, transaction.epoch));
    if (change.image == nullptr) return change.pos;
  }
  const bool is_open = update(name, [&change](Transaction& current) {
    current.state = State::committing;
    current.expected = change.pos;
  });
  if (!is_open) return make_error(Errc::cancelled, "the client has released its lock");
  TRY_ASSIGN(const Pos pos, creates ? send_whole_file(name, *transaction.file)
                                    : tokens_.commit(name, *change.image, std::nullopt));
  TRY(tokens_.await(name, creates ? size : change.image->size(),
                    [&] { return databases_.position(name) == pos; }));
  return pos;
}

Result<Pos> JournalTransactions::send_whole_file(const std::string& name, const storage::PendingFile& file) {
  TRY_ASSIGN(storage::NewDatabase creation, file.attributes());
  TRY_ASSIGN(const auto journal, store_.fs().open(store_.backing_path(name) + "-journal", {}));
  TRY_ASSIGN(creation.page_size, sqlite::journal_page_size(*journal));
  storage::CommitImage image(store_, name);
  TRY(file.copy_to(image));
  return tokens_.commit(name, image, creation);
}

}  // namespace sluice::server
