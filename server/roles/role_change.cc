#include "server/roles/role_change.h"

#include <sqlite3.h>

#include <memory>

#include "base/log.h"
#include "server/roles/former_primary.h"
#include "storage/recovery/unlogged_commits.h"
#include "storage/replica/replica.h"
#include "storage/role/role_change_locks.h"
#include "storage/sqlite/journal.h"

namespace sluice::server {

// Every frame in the WAL is in the change log already (I1).
Result<void> checkpoint_wal(const std::string& path) {
  sqlite3* raw = nullptr;
  int rc = sqlite3_open_v2(path.c_str(), &raw, SQLITE_OPEN_READWRITE, nullptr);
  const std::unique_ptr<sqlite3, int (*)(sqlite3*)> db(raw, sqlite3_close);
  if (rc == SQLITE_OK)
    rc = sqlite3_exec(raw, "SELECT count(*) FROM sqlite_schema", nullptr, nullptr, nullptr);
  if (rc == SQLITE_OK) {
    int log = 0;
    int done = 0;
    rc = sqlite3_wal_checkpoint_v2(raw, nullptr, SQLITE_CHECKPOINT_TRUNCATE, &log, &done);
  }
  if (rc == SQLITE_OK) return {};
  return make_error(rc == SQLITE_BUSY ? Errc::in_use : Errc::corrupt,
                    "fold the WAL of " + path + " into it: " + sqlite3_errmsg(raw));
}

namespace {

/// False: it cannot be told what its database is with it.
Result<bool> roll_back(FileSystem& fs, const std::string& path) {
  TRY_ASSIGN(const bool there, fs.exists(path));
  TRY_ASSIGN(const bool wal, fs.exists(path + "-wal"));
  TRY_ASSIGN(const auto journal, fs.open(path + "-journal", {}));
  TRY_ASSIGN(const bool content, sqlite::journal_has_content(*journal));
  if (!content) return true;
  if (!there || wal) return false;
  TRY(checkpoint_wal(path));
  return true;
}

// A replica's databases have no journals, but those that somebody had open when the node ceased to be the
// primary, and still had when it ended (storage::RoleChangeLocks): one that was done with
// (journal_mode=PERSIST), or of a transaction, which is rolled back. After a loss of power neither the
// journal nor the file need be what they were: recovery puts them aside.
Result<void> roll_back_journals(storage::Store& store) {
  if (store.machine_restarted()) return {};
  FileSystem& fs = store.fs();
  for (const auto& database : store.list()) {
    const std::string path = store.backing_path(database->name());
    TRY_ASSIGN(const bool journal, fs.exists(path + "-journal"));
    if (!journal || database->deleted()) continue;
    const Result<bool> done = roll_back(fs, path);
    if (done.has_error()) LOG_WARN("{}: {}", database->name(), done.error().message);
    if (done.has_error() || !*done) continue;  // recovery puts it aside
    const Result<void> removed = fs.unlink(path + "-journal");
    if (removed.has_error() && removed.error().code != Errc::not_found) return removed;
    TRY(fs.sync_directory(parent_directory(path)));
  }
  return {};
}

}  // namespace

Result<void> prepare_role(storage::Store& store, storage::Role role,
                          const std::map<std::string, Error>& refused) {
  const auto last = store.last_role();
  if (last == storage::Role::replica) {
    TRY(storage::keep_unlogged_commits(store));
    // Left by a primary that had just become a replica, or was about to.
    TRY(storage::checkpoint_retained_wals(store, checkpoint_wal));
    TRY(roll_back_journals(store));
  } else {
    TRY(storage::forget_retained_wals(store));
  }
  // Replays the log into the files; what may lack room is dealt with when it serves.
  if (role == storage::Role::replica) {
    if (last == storage::Role::primary) TRY(leave_primary_role(store, refused));
    return storage::Replica::recover(store, true);
  }
  if (last == storage::Role::replica) {
    LOG_INFO("this data directory was last a replica's; making its databases whole for a primary");
    TRY(storage::Replica::recover(store));
    // What changes the files from here on is this.
    const auto forgotten = store.fs().unlink(store.data_dir() + std::string(storage::kLifeFile));
    if (forgotten.has_error() && forgotten.error().code != Errc::not_found) return forgotten;
    for (const auto& database : store.list()) {
      if (database->deleted()) continue;
      TRY_ASSIGN(const bool there, store.fs().exists(store.backing_path(database->name())));
      if (!there) {
        return make_error(
            Errc::unavailable,
            "the database '" + database->name() +
                "' never reached this replica whole: it cannot become the primary; let it catch up first");
      }
      TRY(checkpoint_wal(store.backing_path(database->name())));
    }
    TRY(storage::sync_names(store));
  }
  return store.set_last_role(role);
}

}  // namespace sluice::server
