// The open files of one database that a replica maintains, and SQLite's locks on them. Sizes go through
// the mount, contents through the backing tree, and locks to where the clients' locks are.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <string>

#include "storage/mount_access.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage {

/// Not thread-safe, except that different threads may lock and unlock different bytes. The locks belong to
/// this object's open files, so they do not exclude other threads that use it.
class LiveFiles {
 public:
  /// How the existing files are opened in the mount: by MountAccess::open() or open_directly().
  enum class Lookup { by_name, direct };
  /// Opens the database file without locking it. Errc::not_found if it does not exist.
  static Result<std::unique_ptr<LiveFiles>> open(MountAccess& access, std::string name,
                                                 Lookup lookup = Lookup::by_name);
  /// True if the previous process completed retain_locks() and left its database and -shm descriptors.
  static bool has_inherited_files(MountAccess& access, const std::string& name);
  /// True if the previous process left at least the database descriptor, locked or not.
  static bool has_inherited_database(MountAccess& access, const std::string& name);
  /// True if the previous process left a -shm descriptor that holds SQLite's write locks.
  static bool has_inherited_write_locks(MountAccess& access, const std::string& name);
  /// Releases the locks, including those of descriptors kept for a hot restart (MountAccess::descriptors).
  ~LiveFiles();

  /// After open_wal(): true if the previous process's locks were inherited without a gap, so no client can
  /// have changed -wal or -shm. Additional wal-index locks may have been inherited too.
  bool inherited() const { return inherited_database_ && inherited_shm_; }

  /// Takes SHARED via PENDING, like unixLock(). While it is held, no client can delete -wal or -shm or change
  /// the journal mode.
  Result<void> lock_shared(int wait_ms);
  /// Takes SHARED and RESERVED, which blocks new writers in rollback mode.
  Result<void> lock_reserved(int wait_ms);
  /// Takes EXCLUSIVE, which excludes WAL connections and rollback readers. Errc::busy names the holders.
  Result<void> lock_exclusive(int wait_ms);
  /// EXCLUSIVE -> SHARED without a gap. With a private WAL it releases SHARED too, because clients need
  /// EXCLUSIVE to commit.
  Result<void> downgrade();
  /// EXCLUSIVE -> RESERVED without a gap.
  Result<void> downgrade_to_reserved();

  /// Uses two unlinked files, made at the absolute `path`, in place of -wal and -shm. Clients then see a
  /// change only after its backfill (decision 0029).
  Result<void> open_private_wal(const std::string& path, std::uint32_t page_size);
  bool has_private_wal() const { return has_private_wal_; }
  /// Closes the WAL and the wal-index, and keeps the locks on the database file.
  void close_wal();

  /// Opens or creates -wal (writing a header for `page_size` if it is empty) and -shm. Takes SQLite's DMS
  /// lock, which stops clients from truncating -shm. Requires SHARED.
  Result<void> open_wal(std::uint32_t page_size, int wait_ms);
  /// Like open_wal(), but takes WRITE before DMS. A client with a read-only -shm then waits for the wal-index
  /// to be initialized, instead of failing with SQLITE_READONLY_RECOVERY.
  Result<void> open_wal_as_writer(std::uint32_t page_size, int wait_ms);
  /// open_wal() in two steps, for a primary whose clients may be writing. join_index() opens -shm, so that
  /// its write locks can be taken. join_wal() opens -wal without changing it.
  Result<void> join_index(int wait_ms) { return open_index(wait_ms); }
  Result<void> join_wal();
  /// Like join_index(), but acts as SQLite's first connection: takes WRITE and CKPT, and empties the
  /// wal-index, which may be stale. Errc::busy if a client is using the wal-index.
  Result<void> claim_index();
  /// For a primary: routes later writes and syncs through the mount, so that capture and the kernel see them.
  Result<void> write_as_client();
  /// Errc::position unless name() still leads to the open database file. SQLite's locks do not stop a rename,
  /// so a primary calls this after it has opened a file by name, and before it changes that file.
  Result<void> check_name() const;
  /// Gives a new side file the owner and mode of the database, also if a client has just renamed or removed
  /// it. A side file that belongs to root would prevent the application from using the name.
  void copy_owner_to(int side_file) const;
  bool writes_as_client() const { return writes_as_client_; }
  /// True if a client has removed or replaced one of the files (I11). May send FUSE requests.
  bool is_fenced() const;
  /// True if the write locks were inherited from the previous process.
  bool inherited_write_locks() const;
  /// Keeps the -shm locks across a hot restart. Call it only when the wal-index is consistent and all
  /// long-term locks are held, because the next process resumes from that state.
  void retain_locks(bool write_locks_held);
  /// Undoes retain_locks(). Use it when clients can write, since the next process cannot trust the state
  /// then.
  void end_with_process();
  /// Makes new transactions of connected clients fail with SQLITE_CANTOPEN, even after the locks are
  /// released. Requires WRITE. Passthrough only: otherwise clients do not map the backing -shm file.
  Result<void> fence_clients();
  /// Discards the -shm descriptor that the previous process left. Requires EXCLUSIVE.
  void discard_inherited_shm();

  /// Keeps clients from taking WRITE or CKPT, even if a reader has a shared lock on that byte. It does not
  /// exclude another LiveFiles that does the same. Errc::busy after `wait_ms` names the holder.
  Result<void> exclude_writers(sqlite::ShmLock byte, int wait_ms);
  /// Write locks of `count` bytes of the -shm from `first`. Errc::busy after `wait_ms` names the holders.
  Result<void> lock(sqlite::ShmLock first, unsigned count, int wait_ms);
  bool try_lock(sqlite::ShmLock first, unsigned count);
  void unlock(sqlite::ShmLock first, unsigned count);
  /// Releases possibly inherited -shm locks, except DMS and, if `but_write_locks`, WRITE and CKPT.
  void unlock_rest(bool but_write_locks) {
    unlock(but_write_locks ? sqlite::ShmLock::recover : sqlite::ShmLock::write, but_write_locks ? 6 : 8);
  }
  /// Write-locks `count` bytes one at a time, keeping each, so that new readers cannot starve the caller. On
  /// failure releases them all; Errc::busy names the holders' pids.
  Result<void> lock_each(sqlite::ShmLock first, unsigned count, int wait_ms);
  /// Keeps clients from restarting the WAL, which would overwrite the frames that the node reads.
  Result<void> forbid_wal_restart(int wait_ms);
  void allow_wal_restart();
  /// Releases WRITE, and from now on keeps a shared lock on the last read mark. A client that takes WRITE can
  /// then not restart the WAL, which is its only change to the wal-index before it writes a frame. Unlike
  /// forbid_wal_restart(), this hinders no backfill or restart by the node.
  void lend_write_lock();
  /// The comma-separated pids of the processes that hold read marks.
  std::string readers() const;

  /// Sets the size of the database, -shm or -wal through the mount: a FUSE request, never under a commit
  /// lock.
  Result<void> resize_database(std::uint64_t size);
  /// Like resize_database(), but does not wait for a client that is renaming or removing the file.
  Result<void> resize_for_backfill(std::uint64_t size);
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
  Result<void> write_database(std::uint64_t offset, ByteView data);
  Result<void> sync_wal();
  Result<void> sync_database();

 private:
  LiveFiles(MountAccess& access, std::string name) : access_(access), name_(std::move(name)) {}
  UniqueFd& database_locks() { return access_.serves_locks() ? database_ : mount_database_; }
  UniqueFd& shm_locks() { return access_.serves_locks() ? shm_ : mount_shm_; }
  const UniqueFd& shm_locks() const { return access_.serves_locks() ? shm_ : mount_shm_; }
  Result<UniqueFd> open_existing(const std::string& path);
  Result<UniqueFd> open_beside(const std::string& path, UniqueFd* through_mount);
  UniqueFd take_inherited(const std::string& label, int backing) const;
  UniqueFd take_inherited_shm();
  Result<void> lock_shm(short type, sqlite::ShmLock first, unsigned count, int wait_ms);
  Result<void> open_shm();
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
  UniqueFd restart_lock_;  ///< see forbid_wal_restart()
  Lookup lookup_ = Lookup::by_name;
  std::atomic<bool> keeps_last_mark_{false};  ///< see lend_write_lock()
  bool wal_through_mount_ = false;
  bool writes_as_client_ = false;
  bool has_private_wal_ = false;
  bool inherited_database_ = false;
  bool inherited_shm_ = false;
  const char* shm_kept_as_ = nullptr;
};

}  // namespace sluice::storage
