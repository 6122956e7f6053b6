#pragma once

#include "storage/replica/change_set_applier.h"
#include "storage/replica/local_checksums.h"
#include "storage/replica/wal_switch.h"
#include "storage/sqlite/schema_version.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {

/// Creates, replaces or deletes a replica database as a whole, from a snapshot or from a change set that
/// cannot be appended to the WAL. An error after the point of no return fails the database. Not thread-safe.
class SnapshotInstaller {
 public:
  SnapshotInstaller(ReplicaFiles& files, Checkpointer& checkpointer, DivergenceTracker& divergence,
                    ChangeSetApplier& applier, LocalChecksums& local, WalSwitch& wal_switch)
      : files_(files),
        checkpointer_(checkpointer),
        divergence_(divergence),
        applier_(applier),
        local_(local),
        wal_switch_(wal_switch) {}

  /// Verifies and installs a snapshot. On success, takes ownership of it if it still has to be backfilled.
  Result<void> install(std::unique_ptr<SnapshotFiles>& owned, const DatabaseState& end);

  /// Gives this database, which has no file, the file of `source`. Returns false, with nothing changed, if
  /// that file alone does not have the source's content.
  Result<bool> move_from(SnapshotInstaller& source, const Rename& rename);
  /// Deletes the source of a rename whose target has arrived.
  Result<void> delete_source(const Rename& rename);

  // These apply the applier's incoming change set.
  Result<void> create_from_incoming();
  Result<void> delete_by_incoming();
  /// For a change set with another page size or identity.
  Result<void> replace_by_incoming();
  /// For a failed database. The primary restarts at TXID 1, so the change set is equivalent to a snapshot.
  Result<void> install_incoming();

  // After a hot restart, these finish the installation that the install marker describes, if there is one.
  /// True if a new file was being installed. Its clients are then disconnected, and recovery must follow.
  Result<bool> resume_new_file();
  /// Readers have been locked out since the previous process began the replacement.
  Result<void> resume_replacement();
  /// True if there is a snapshot and no change set follows it, so that the logged position is now published.
  Result<bool> resume_append();

  /// Deletes the install marker and all snapshot files of the database.
  Result<void> remove_snapshots();

 private:
  Result<void> replace_pages_by_incoming();
  bool may_keep_descriptors(const DatabaseState& next) const;
  std::optional<bool> readers_can_follow(std::uint32_t page_size, std::uint32_t pages, sqlite::ReadPage read);
  Result<bool> needs_new_file(SnapshotFiles& snapshot, const DatabaseState& end);
  Result<void> copy_local_pages(std::uint32_t page_size, std::uint32_t pages, FunctionRef<bool(Pgno)> present,
                                ltx::PageVisitor add);
  Result<void> log_and_place(ImageFile& image);
  Result<void> announce_new_file();
  Result<bool> fill_empty_file(const std::string& image);
  Result<void> complete_snapshot(SnapshotFiles& snapshot, const DatabaseState& end);
  Result<void> install_as_new(SnapshotFiles& snapshot, const DatabaseState& end);
  Result<void> install_by_append(std::unique_ptr<SnapshotFiles>& owned, const DatabaseState& end);
  Result<void> install_by_replacement(SnapshotFiles& snapshot, const DatabaseState& end);
  Result<void> install_deletion(SnapshotFiles& snapshot, const DatabaseState& end);
  Result<void> add_differing_pages(SnapshotFiles& snapshot, const DatabaseState& end);
  Result<void> carry_over(SnapshotFiles& snapshot, const DatabaseState& end) REQUIRES(checkpointer_.mutex());
  Result<void> mark_snapshot(SnapshotFiles& snapshot, const DatabaseState& end)
      REQUIRES(checkpointer_.mutex());
  Result<void> rebase(SnapshotFiles& snapshot, const DatabaseState& end) REQUIRES(database_.commit_mutex());
  Result<std::unique_ptr<SnapshotFiles>> open_marked();
  Result<bool> is_visible(SnapshotFiles& snapshot);
  Result<void> add_collected_pages(SnapshotFiles& snapshot);
  Result<void> put_in_place(const std::string& image, std::uint32_t page_size);
  Result<void> log_deletion(const Rename& rename);
  Result<void> finish_deletion();
  Result<void> remove_files();
  Result<bool> replace_content(ImageFile& image, std::uint32_t commit, const auto& prepare);

  ReplicaFiles& files_;
  Checkpointer& checkpointer_;
  DivergenceTracker& divergence_;
  ChangeSetApplier& applier_;
  LocalChecksums& local_;
  WalSwitch& wal_switch_;
  ReplicaContext& context_ = files_.context();
  Database& database_ = files_.database();
  ReplicaHealth& health_ = files_.health();
  const std::string& name_ = database_.name();
};

}  // namespace sluice::storage
