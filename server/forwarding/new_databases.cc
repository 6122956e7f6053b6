#include "server/forwarding/new_databases.h"

#include <fcntl.h>

#include "base/log.h"
#include "storage/forwarding/first_commit.h"
#include "storage/manifest/manifest.h"
#include "storage/sqlite/journal.h"
#include "storage/tree/placement.h"

namespace sluice::server {

bool NewDatabases::has_journal(const std::string& name) const {
  const auto found = file_exists(store_.fs(), store_.backing_path(name) + "-journal");
  return found.has_value() && *found;
}

std::uint64_t NewDatabases::size_of(const std::string& name) const {
  struct stat st {};
  const int err = confined::stat_regular(store_.fs().locate(store_.backing_path(name)), st);
  return err == 0 ? static_cast<std::uint64_t>(st.st_size) : 0;
}

bool NewDatabases::is_empty(const std::string& name) const {
  {
    MutexLock lock(mutex_);
    if (creations_.contains(name)) return true;
  }
  return size_of(name) == 0 || storage::has_journal_of_creation(store_, name);
}

bool NewDatabases::is_arriving(const std::string& name) const {
  const auto database = store_.find(name);
  return database != nullptr && !database->deleted();
}

Result<void> NewDatabases::begin(const std::string& name, std::uint64_t owner, storage::MountAccess& access) {
  Result<void> begun;
  {
    MutexLock lock(mutex_);
    // Replication logs the database and then checks creations_. This code checks the log and inserts under
    // the mutex. Either begin() fails or await_end() waits.
    if (is_arriving(name)) {
      begun = make_error(Errc::busy, name + " is arriving from the primary");
    } else {
      creations_.insert_or_assign(name, Creation{owner, &access});
    }
  }
  if (begun.has_value()) begun = empty_file(name, access);
  if (begun.has_error() && !end(name, owner)) tokens_.end_transaction(name);
  return begun;
}

bool NewDatabases::end(const std::string& name, std::uint64_t owner) {
  storage::MountAccess* access = nullptr;
  {
    MutexLock lock(mutex_);
    const auto it = creations_.find(name);
    if (it == creations_.end() || it->second.owner != owner) return false;
    if (it->second.state == State::open) {
      it->second.state = State::emptying;
      access = it->second.access;
    }
  }
  const Result<void> emptied = access != nullptr ? empty_file(name, *access) : Result<void>();
  if (emptied.has_error())
    LOG_WARN("{}: cannot discard the local first commit: {}", name, emptied.error().message);
  {
    MutexLock lock(mutex_);
    creations_.erase(name);
  }
  changed_.notify_all();
  tokens_.end_transaction(name);
  return true;
}

Result<void> NewDatabases::empty_file(const std::string& name, storage::MountAccess& access) const {
  if (size_of(name) != 0) {
    TRY_ASSIGN(const UniqueFd file, access.open(name, O_RDWR));
    TRY(access.truncate(file.get(), 0));
  }
  return has_journal(name) ? storage::Placement{store_, &access}.drop_journal(name) : Result<void>();
}

void NewDatabases::await_end(const std::string& name) {
  const MonotonicTime deadline = deadline_in(std::chrono::seconds(10));
  MutexLock lock(mutex_);
  for (auto it = creations_.find(name); it != creations_.end(); it = creations_.find(name)) {
    if (monotonic_now() >= deadline && it->second.state != State::emptying) {
      it->second.state = State::overtaken;
      return;
    }
    changed_.wait_until(mutex_, std::max(deadline, deadline_in(std::chrono::milliseconds(10))));
  }
}

bool NewDatabases::is_creating(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = creations_.find(name);
  return it != creations_.end() && it->second.state == State::open;
}

bool NewDatabases::has_committed(std::string_view name) const {
  MutexLock lock(mutex_);
  const auto it = creations_.find(name);
  return it != creations_.end() && it->second.committed;
}

bool NewDatabases::allows(const fuse::Op& op) const {
  if (op.unlinked || op.write_only || op.kind == fuse::OpKind::rename || !is_creating(op.database))
    return false;
  if (const std::string directory = storage::manifest_parent(std::string(op.database));
      !directory.empty() && store_.manifest().find(directory).type != storage::EntryType::directory) {
    LOG_WARN("{}: its directory exists only on this node; create {} on the primary first", op.database,
             directory);
    return false;
  }
  if (op.file == fuse::FileKind::journal) return true;
  if (op.file != fuse::FileKind::database || op.kind == fuse::OpKind::unlink) return false;
  if (op.kind != fuse::OpKind::write || has_journal(std::string(op.database))) return true;
  LOG_WARN(
      "{}: a replica can create a database only with a journal on disk; set journal_mode MEMORY or OFF later",
      op.database);
  return false;
}

// A hot restart forgets creations_, but not the client that is about to commit. The files therefore decide,
// and such a commit fails for lack of the token instead of succeeding on this node alone.
bool NewDatabases::ends_commit(const fuse::Op& op) const {
  if (op.file != fuse::FileKind::journal || !fuse::ends_journal(op)) return false;
  const std::string name(op.database);
  return size_of(name) != 0 && (is_creating(name) || storage::has_journal_of_creation(store_, name));
}

Result<void> NewDatabases::commit(const std::string& name) {
  const std::string path = store_.backing_path(name);
  TRY_ASSIGN(const auto journal, store_.fs().open(path + "-journal", {}));
  TRY_ASSIGN(const std::uint32_t page_size, sqlite::journal_page_size(*journal));
  TRY_ASSIGN(const auto file, store_.fs().open(path, {}));
  struct stat st {};
  if (::fstat(file->fd(), &st) != 0) return errno_error("stat " + name, errno);
  storage::CommitImage image(store_, name);
  Bytes piece(std::size_t{256} << 10);
  for (std::size_t length = piece.size(); length == piece.size();) {
    TRY_ASSIGN(length, file->read_at(image.size(), piece));
    TRY(image.append(ByteView(piece).first(length)));
  }
  return send(name, image, {page_size, st.st_uid, st.st_gid, st.st_mode & 0777});
}

// Each commit can keep one thread of the disk pool in await_end(), and needs another one for this node's
// acknowledgement. The limit keeps threads free for that.
Result<void> NewDatabases::send(const std::string& name, const storage::CommitImage& image,
                                const storage::NewDatabase& creation) {
  constexpr unsigned kMaxSending = 4;
  {
    MutexLock lock(mutex_);
    while (sending_ == kMaxSending) changed_.wait(mutex_);  // every commit has a deadline
    ++sending_;
  }
  Result<void> committed = tokens_.commit(name, image, creation);
  MutexLock lock(mutex_);
  --sending_;
  changed_.notify_all();
  if (const auto it = creations_.find(name); it != creations_.end())
    it->second.committed = committed.has_value();
  return committed;
}

}  // namespace sluice::server
