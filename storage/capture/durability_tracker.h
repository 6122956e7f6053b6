#pragma once

#include <optional>

#include "base/mutex.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::storage {

/// Tracks which files must be synced before a change set may leave the node (I2). It counts changes, because
/// syncs run without the commit lock and can overlap. Does no I/O. Needs the commit lock unless noted.
class DurabilityTracker {
 public:
  struct Counts {
    std::uint64_t file = 0;       ///< writes to the database file
    std::uint64_t names = 0;      ///< directory entries of the database, a new WAL or a removed journal
    std::uint64_t ancestors = 0;  ///< entries of the directories above
    std::uint64_t journal = 0;    ///< commits that truncated or zeroed the journal
  };
  /// The syncs that are due, and the changes that they will cover.
  struct Plan {
    std::optional<sqlite::WalPosition> wal;
    bool file = false;
    bool names = false;
    bool ancestors = false;
    bool journal = false;
    Counts covers;
  };

  void file_changed() { ++changes_.file; }
  void names_changed() { ++changes_.names; }
  void ancestors_changed() { ++changes_.ancestors; }
  void journal_ended() { ++changes_.journal; }
  /// A change set was read from the database file. Until then, writes to that file need no sync.
  void captured_from_file() { depends_on_file_ = true; }
  std::uint64_t file_changes() const { return changes_.file; }
  /// A sync of the database file has succeeded. `covered` was file_changes() before it began.
  void file_synced(std::uint64_t covered);
  /// Treats the whole WAL as unsynced.
  void reset_wal();

  /// The last commit in the WAL when a client last synced it. Thread-safe, so that a client's fsync does not
  /// wait for a capture.
  sqlite::WalPosition client_synced() const EXCLUDES(mutex_);
  void set_client_synced(const sqlite::WalPosition& end) EXCLUDES(mutex_);

  /// `logged` is the WAL position of the last change set, or nullopt if the WAL holds no captured frames.
  Plan plan(const std::optional<sqlite::WalPosition>& logged) const;
  bool is_durable(const std::optional<sqlite::WalPosition>& logged) const;
  /// The planned syncs have succeeded. `captured_since` is true if a change set was made after plan().
  void complete(const Plan& done, bool captured_since);
  /// The whole file system has been synced.
  void complete_all(const sqlite::WalPosition& logged);

 private:
  Counts changes_{.file = 1, .names = 1, .ancestors = 1};
  Counts synced_;
  bool depends_on_file_ = false;
  /// A position rather than a size: the synced bytes after it belong to an older generation or to a
  /// rolled-back transaction, and the frames that replace them are not synced.
  sqlite::WalPosition wal_synced_;
  mutable Mutex mutex_{"DurabilityTracker"};
  sqlite::WalPosition client_synced_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
