// What the mount has to know about the -wal and -shm files that the node keeps or changes itself.
#pragma once

#include <string_view>

namespace sluice::fuse {

/// Thread-safe. The functions do not block, unless they say so.
class SideFileObserver {
 public:
  virtual ~SideFileObserver() = default;

  // ---- For ConnectionFence and InUseGuard, which take a WAL away from its clients ----

  /// Makes the node responsible for the checkpoint of the database's WAL, also after a restart. Call it
  /// before the connections that would checkpoint it are fenced. Blocks on the disk.
  virtual void take_over_wal(std::string_view /*database*/) {}
  /// Called after the mount has fenced the connections to `database` (I11), before new ones can open it. Its
  /// -shm is no longer in use, and its -wal and -journal may have been removed. May block.
  virtual void disconnected(std::string_view /*database*/) {}
  /// True if the node is responsible for a WAL that has frames.
  virtual bool owes_checkpoint(std::string_view /*database*/) { return false; }
  /// Copies the commits of such a WAL into the database's file, so that the WAL can be removed. Returns 0 or
  /// an errno; EBUSY while the WAL is open. Blocks on the disk.
  virtual int checkpoint(std::string_view /*database*/) { return 0; }
  /// Restores the pages in the journal of a fenced writer, durably. False if that is not possible.
  virtual bool roll_back(std::string_view /*database*/) { return false; }
  /// True if clients have left commits in the database's -wal, which SQLite must not apply to another file.
  /// Waits for the commit lock.
  virtual bool has_client_wal(std::string_view /*database*/) { return false; }

  // ---- For lookups, listings and opens ----

  /// I23: true if a program that bypasses the mount has changed the database. May read all of its pages.
  virtual bool has_foreign_change(std::string_view /*database*/) { return false; }
  /// True if a client's lookup must not find the database's -wal (see WalKeeper).
  virtual bool hides_wal(std::string_view /*database*/) { return false; }
  /// True if listings omit the database's -wal and -shm while no client uses them, because the node keeps
  /// these files where SQLite would have removed them.
  virtual bool hides_unused_side_files(std::string_view /*database*/) { return false; }
  /// True if Observer::run() must see every WRITE to this database's -wal, which disables passthrough for the
  /// file. Queried on the file's first open.
  virtual bool needs_wal_writes(std::string_view /*database*/) { return false; }
  /// True if the node has not managed to complete the database's file for a read-only open, which has just
  /// run. Takes no commit lock.
  virtual bool file_lacks_commits(std::string_view /*database*/) { return false; }

  // ---- For the node's maintenance ----

  /// Empties the WALs that the node added to databases whose deletion has expired. Blocks on the disk.
  virtual void discard_expired_wals() {}
};

}  // namespace sluice::fuse
