#include "fuse/files/sqlite_lock.h"

#include "fuse/files/kind.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::fuse {

// Follows unixLock() and unixShmLock() in SQLite's os_unix.c.
std::optional<SqliteLock> sqlite_lock_of(FileKind kind, std::string_view path, std::uint64_t owner,
                                         const struct flock& wanted, bool is_first) {
  using Kind = SqliteLock::Kind;
  const auto is = [&wanted](short type, auto byte) {
    return wanted.l_type == type && wanted.l_start == static_cast<off_t>(byte) && wanted.l_len == 1;
  };
  const auto named = [owner](Kind lock, std::string_view database) {
    return SqliteLock{lock, std::string(database), owner};
  };
  if (kind == FileKind::shm) {
    if (is(F_WRLCK, sqlite::ShmLock::write)) return named(Kind::write, database_of(kind, path));
    if (is(F_WRLCK, sqlite::ShmLock::checkpoint)) return named(Kind::checkpoint, database_of(kind, path));
  } else if (kind == FileKind::database || kind == FileKind::plain) {  // a new database is empty
    if (is(F_RDLCK, sqlite::kPendingByte)) return named(Kind::shared, path);
    // Some reimplementations, such as ncruces/go-sqlite3, only test the PENDING byte.
    if (is_first && wanted.l_type == F_RDLCK && wanted.l_start == static_cast<off_t>(sqlite::kSharedFirst))
      return named(Kind::shared, path);
    if (is(F_WRLCK, sqlite::kReservedByte)) return named(Kind::reserved, path);
    if (wanted.l_type == F_WRLCK && wanted.l_start == static_cast<off_t>(sqlite::kSharedFirst))
      return named(Kind::exclusive, path);
  }
  return std::nullopt;
}

LockTable::Transaction transaction_of(const SqliteLock& lock, const struct flock& wanted,
                                      LockArbiter::Verdict verdict) {
  if (lock.kind != SqliteLock::Kind::shared)
    return {lock.database, lock.owner, static_cast<std::uint64_t>(wanted.l_start)};
  // Not the requested PENDING byte, which SQLite releases as soon as it has SHARED. When it releases SHARED,
  // it unlocks the whole file.
  const bool until_unlocked = verdict == LockArbiter::Verdict::begin_transaction_until_unlocked;
  return {lock.database, lock.owner, until_unlocked ? sqlite::kSharedFirst : sqlite::kReservedByte};
}

}  // namespace sluice::fuse
