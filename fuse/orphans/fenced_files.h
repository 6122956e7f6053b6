// Moves the orphans' -wal and -shm of one database out of the backing tree. The next start can resume after a
// crash at any step.
//
//   DATA/fenced/<name>.<n>/wal   hard link to the orphans' -wal; immutable while orphans live
//   DATA/fenced/<name>.<n>/shm   the orphans' -shm, its headers poisoned
//   DATA/fenced/<name>.<n>/done  marker: fencing is complete
#pragma once

#include <string>

#include "fuse/orphans/file_holders.h"
#include "storage/sqlite/wal_copy.h"
#include "storage/store.h"

namespace sluice::fuse {

class FencedFiles {
 public:
  /// `can_stop` is true if the file system supports immutable files.
  FencedFiles(storage::Store& store, std::string name, std::string directory, bool can_stop);

  const std::string& name() const { return name_; }
  std::string wal() const { return directory_ + "/wal"; }
  std::string shm() const { return directory_ + "/shm"; }

  /// Step 1: links the -wal and moves the -shm into the directory. The orphans are not affected.
  Result<void> stage_files();
  /// Step 2: makes the -wal immutable, if supported, so that the orphans cannot write to it.
  Result<void> stop_orphans();
  /// Step 3: poisons the old wal-index and gives the database a new -wal with the committed frames.
  Result<void> replace();
  /// Step 4: writes the `done` marker. The files remain until the orphans exit.
  Result<void> finish();

  Result<bool> is_done() const;
  /// True if any process still has the files open.
  bool held() const { return is_held(wal()) || is_held(shm()); }
  /// Poisons the orphans' wal-index headers so that no transaction can begin. Must be repeated, because an
  /// orphan may overwrite them by publishing a last commit; see committed().
  Result<void> poison();
  Result<void> remove();
  /// The names and inode numbers under which the orphans have the files open.
  std::vector<FileIdentity> identities() const;

  std::uint32_t kept_frames() const { return kept_frames_; }

 private:
  struct Committed {
    sqlite::WalCut cut;
    std::uint32_t frames = 0;
  };
  Result<Committed> committed();
  Result<bool> wal_replaced() const;
  Result<void> put_copy(const Committed& committed, bool over_immutable);
  Result<void> extend_copy(const Committed& committed);

  storage::Store& store_;
  FileSystem& fs_;
  const std::string name_;
  const std::string directory_;
  const std::string path_;  ///< the database's backing file
  const bool can_stop_;
  std::uint32_t kept_frames_ = 0;
};

}  // namespace sluice::fuse
