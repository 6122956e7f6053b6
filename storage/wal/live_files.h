// The open files of one database that a replica maintains, and SQLite's locks on them. Locks and sizes go
// through the mount, contents through the backing tree.
#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "storage/mount_access.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage::apply {

/// Not thread-safe except for the locks: those of different bytes may be taken and given back by different
/// threads. Locks belong to this object's open files, so two threads of ours do not exclude each other by
/// them.
class LiveFiles {
 public:
  /// Opens the database file, not yet locked. Errc::not_found when it is not there.
  static Result<std::unique_ptr<LiveFiles>> open(MountAccess& access, std::string name);
  /// Did the process before this one have the database open to the end of outlive(), and left its
  /// descriptors?
  static bool were_left(MountAccess& access, const std::string& name);
  /// … or at least its file, locked or not?
  static bool database_was_left(MountAccess& access, const std::string& name);
  /// … and SQLite's write locks on them?
  static bool write_locks_were_left(MountAccess& access, const std::string& name);
  /// Lets go of the locks, also in the descriptors that were kept for the next process
  /// (MountAccess::descriptors).
  ~LiveFiles();

  /// After open_wal(): what the locks are on was left by the process before us, which held them until now:
  /// nobody else can have changed -wal or -shm. Locks of the wal-index that we have not asked for may be
  /// held.
  bool inherited() const { return inherited_database_ && inherited_shm_; }

  /// SHARED, by way of PENDING as unixLock() takes it: while held, nobody deletes -wal or -shm or changes the
  /// journal mode.
  Result<void> lock_shared(int wait_ms);
  /// SHARED and RESERVED: nobody else begins to write in rollback mode.
  Result<void> lock_reserved(int wait_ms);
  /// EXCLUSIVE: nobody is connected in WAL mode or reading in rollback mode. Errc::busy names the holders.
  Result<void> lock_exclusive(int wait_ms);
  /// EXCLUSIVE -> SHARED without a gap.
  Result<void> downgrade();

  /// Opens or creates -wal (never leaving it empty: a header for `page_size` at least) and -shm, and joins
  /// the users of the -shm (SQLite's DMS lock), after which nobody truncates it. SHARED is held.
  Result<void> open_wal(std::uint32_t page_size, int wait_ms);
  /// On a primary, whose clients may be writing, the same in two steps: the -shm, whose write locks can then
  /// be had; and -wal, which stays as it is.
  Result<void> join_index(int wait_ms) { return open_index(wait_ms); }
  Result<void> join_wal();
  /// On a primary the kernel knows the size of the -wal from what is written through the mount: from now on
  /// we do that, too.
  Result<void> write_wal_through_mount();
  /// The process before us held the write locks, and so do we.
  bool inherited_write_locks() const;
  /// From now on the locks of the -shm outlive this process, too. Called when the wal-index is whole and all
  /// locks that are held for good are held: what the next process finds kept, it goes on from.
  void outlive(bool write_locks_held);
  /// … or end with it: somebody else can write, and what is found then is not known to be ours.
  void end_with_process();
  /// Who is connected begins no transaction any more (SQLITE_CANTOPEN), whatever becomes of our locks. WRITE
  /// is held. Native path only: elsewhere -shm is not what clients have mapped.
  Result<void> bar_clients();
  /// EXCLUSIVE is held: what the process before us left of the -shm is not to be gone on from.
  void forget_left_shm();

  /// Write locks of `count` bytes of the -shm from `first`.
  Result<void> lock(sqlite::ShmLock first, unsigned count, int wait_ms);
  bool try_lock(sqlite::ShmLock first, unsigned count);
  void unlock(sqlite::ShmLock first, unsigned count);
  /// All but DMS, and WRITE and CKPT if they are to stay: what the process before us may have left.
  void unlock_rest(bool but_write_locks) {
    unlock(but_write_locks ? sqlite::ShmLock::recover : sqlite::ShmLock::write, but_write_locks ? 6 : 8);
  }
  /// The write lock of each of `count` bytes in turn, keeping those it has got: new readers cannot starve it.
  /// Errc::busy with the holders' pids, and none is kept.
  Result<void> lock_each(sqlite::ShmLock first, unsigned count, int wait_ms);
  /// "pid 4711" of those who hold the read marks.
  std::string readers() const;

  /// Sets the size of the database, -shm or -wal through the mount: a FUSE request, never under a commit
  /// lock.
  Result<void> resize_database(std::uint64_t size);
  Result<void> resize_shm(std::uint64_t size);
  Result<void> resize_wal(std::uint64_t size);

  const std::string& name() const { return name_; }
  std::string wal_name() const { return name_ + "-wal"; }
  std::string shm_name() const { return name_ + "-shm"; }
  MountAccess& access() { return access_; }
  int database() const { return database_.get(); }  ///< backing
  int wal() const { return wal_.get(); }            ///< backing; to read
  int shm() const { return shm_.get(); }            ///< backing
  int mount_shm() const { return mount_shm_.get(); }
  /// Writes to the WAL so that readers see it: with passthrough in the backing file, else through the mount
  /// (a FUSE request that waits for nothing but the disk; a commit lock may be held).
  Result<void> write_wal(std::uint64_t offset, ByteView data);

 private:
  LiveFiles(MountAccess& access, std::string name) : access_(access), name_(std::move(name)) {}
  Result<UniqueFd> open_beside(const std::string& path, UniqueFd* through_mount);
  UniqueFd take_left(const std::string& label, int backing) const;
  UniqueFd take_left_shm();
  Result<void> open_index(int wait_ms);
  void keep(const std::string& label, int fd) const;

  MountAccess& access_;
  const std::string name_;
  UniqueFd mount_database_;
  UniqueFd mount_shm_;
  UniqueFd mount_wal_;  ///< if it is written through the mount
  UniqueFd database_;
  UniqueFd wal_;
  UniqueFd shm_;
  bool wal_through_mount_ = false;
  bool inherited_database_ = false;
  bool inherited_shm_ = false;
  const char* shm_kept_as_ = nullptr;
};

}  // namespace sluice::storage::apply
