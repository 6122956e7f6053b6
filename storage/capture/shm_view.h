// Reads a wal-index with pread. A mapping could raise SIGBUS, because the first client to connect truncates
// it.
//
// The reads use the page cache that the clients have mapped: the backing file's on the native path, and the
// mount's on the plain path. There, a cache miss causes a READ request, so a FUSE worker must neither read
// the wal-index nor wait for a thread that does.
#pragma once

#include <memory>

#include "base/fd.h"
#include "base/os.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage {

/// Tests a byte range for a write lock without taking one. `probe` comes from MountAccess::open_for_locks(),
/// or is -1 to skip the test. A failed test counts as locked. Thread-safe.
bool is_write_locked(int probe, std::uint64_t start, std::uint64_t length);

struct IndexState {
  sqlite::HeaderState state = sqlite::HeaderState::invalid;
  sqlite::WalIndexHeader header;
  sqlite::CheckpointInfo checkpoint;
  sqlite::WalPosition position() const { return {header.salts, header.mx_frame, header.frame_checksum}; }
};

/// Whether any client is connected in WAL mode, according to SQLite's DMS lock on the current -shm inode.
enum class Liveness { dead, live, unknown };

/// An -shm file and a descriptor for it on the mount. Immutable and thread-safe.
class ShmView {
 public:
  /// `backing`: nullptr on the plain path. `database`: holds the database file's locks, for has_writer().
  /// `locks`: holds the -shm's locks, if `probe` does not (MountAccess::serves_locks()).
  ShmView(std::shared_ptr<const File> backing, UniqueFd probe, UniqueFd database = {}, UniqueFd locks = {})
      : backing_(std::move(backing)),
        probe_(std::move(probe)),
        database_(std::move(database)),
        locks_(std::move(locks)) {}

  /// Reads header and checkpoint info; a torn header is read again a few times.
  Result<IndexState> read() const;
  /// Sends no FUSE request.
  Liveness liveness() const;
  /// True if clients share the DMS lock, so the first of them has reset the wal-index. Sends no FUSE request.
  bool is_initialized() const;
  /// True if a write transaction may be open, including when the test fails. Sends no FUSE request.
  bool has_writer() const;
  /// True if a process holds `lock` in any mode, or the test fails. Sends no FUSE request.
  bool is_locked(sqlite::ShmLock lock) const;
  /// Page numbers of frames first…last.
  Result<void> frame_pages(std::uint32_t first, std::uint32_t last, std::uint32_t* out) const;

 private:
  Result<std::size_t> read_at(std::uint64_t offset, ByteSpan out) const;
  int locks() const { return locks_ ? locks_.get() : probe_.get(); }

  std::shared_ptr<const File> backing_;
  UniqueFd probe_;
  UniqueFd database_;
  UniqueFd locks_;
};

}  // namespace sluice::storage
