// Per-page checksums of one database, in a memory-mapped file. They make rolling checksum updates cheap, and
// resync and scrub compare them. Format: docs/internals/formats.md.
#pragma once

#include <atomic>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "base/os.h"
#include "base/resource_pool.h"
#include "storage/log/log_mark.h"
#include "storage/types/ids.h"

namespace sluice::storage {

/// The file's header. All entries up to `checkpoint` are synced. After a crash, later change sets are
/// replayed from the log; entries are absolute values, so replay is idempotent and repairs any mixture of old
/// and new entries. A reboot may lose log records whose entries survived, so open() then keeps the entries
/// only if they match the checkpoint exactly. Otherwise they all become unknown.
struct ChecksumsState {
  Pos checkpoint;
  std::uint32_t page_size = 0;
  std::uint32_t page_count = 0;  ///< at `checkpoint`
  bool operator==(const ChecksumsState&) const = default;
};

/// Writers must hold the database's commit lock. get() may run concurrently with set(), and checkpoint() with
/// both: log replay repairs entries that are newer than the checkpoint. Files are mapped on demand, and a
/// process-wide pool limits the number of mappings.
class PageChecksums : private PooledResource {
 public:
  ~PageChecksums() override { leave_pool(); }
  /// Opens or creates. Errc::corrupt: header damaged (the caller removes the file and rebuilds);
  /// Errc::unsupported: made by a newer version.
  static Result<std::unique_ptr<PageChecksums>> open(FileSystem& fs, const std::string& path);
  /// For a database without pages whose file was removed. Nothing may be changed in the result.
  static std::unique_ptr<PageChecksums> without_file(const ChecksumsState& state);

  /// Thread-safe.
  ChecksumsState state() const EXCLUDES(state_mutex_);
  /// Returns 0 if the checksum is unknown.
  Checksum get(Pgno pgno) const;
  /// Grows the file as needed (in large, sparse steps). Errc::no_space before any entry could be lost to a
  /// full disk.
  Result<void> set(Pgno pgno, Checksum checksum);
  /// Allocates the page's entry, so that a later set() cannot run out of space. Cheap if already allocated.
  Result<void> prepare(Pgno pgno);
  /// Clears the entries above `page_count`. Must not run concurrently with get().
  Result<void> truncate(std::uint32_t page_count);
  /// Syncs all entries, then durably records `state`. Blocks on disk, so avoid holding a lock that FUSE
  /// handlers take.
  Result<void> checkpoint(const ChecksumsState& state) EXCLUDES(state_mutex_);
  /// Durably clears all entries, for a new page size or a rebuild. Must not run concurrently with get().
  Result<void> reset() EXCLUDES(mark_mutex_, state_mutex_);

  /// The latest mark written during this boot, possibly by a previous process.
  std::optional<LogMark> mark() const EXCLUDES(mark_mutex_);
  /// True if the entry of every page changed up to the mark is correct or unknown. False after reset().
  bool complete_at_mark() const EXCLUDES(mark_mutex_);
  /// Records that the entries are complete up to `mark`. Not synced: it survives a process crash but not a
  /// reboot. A failed write only slows the next start.
  void set_mark(const LogMark& mark) EXCLUDES(mark_mutex_, state_mutex_);
  /// Discards a mark that does not match the log. Must not run concurrently with get().
  Result<void> forget_mark() EXCLUDES(mark_mutex_, state_mutex_);

 private:
  explicit PageChecksums(std::unique_ptr<File> file);
  Result<void> load();
  Result<void> verify_after_reboot(const ChecksumsState& state);
  bool matches(const ChecksumsState& state) const;
  class Mapped;
  Result<void> open_resource() override;
  bool close_resource() override;
  Result<void> map(std::uint64_t bytes);
  Checksum read_entry(std::uint64_t index) const;
  Result<void> reserve(std::uint64_t entries);
  Result<void> reserve_file(std::uint64_t entries);
  Result<void> allocate_block(std::uint64_t block);
  Result<void> sync() EXCLUDES(mark_mutex_, state_mutex_);
  Result<void> write_state(const ChecksumsState& state) EXCLUDES(mark_mutex_, state_mutex_);
  Result<void> write_slot(const ChecksumsState& state, bool durable) EXCLUDES(mark_mutex_, state_mutex_);
  void load_mark(ByteView header, std::uint64_t state) EXCLUDES(mark_mutex_);
  void write_mark_slot(const LogMark& mark) REQUIRES(mark_mutex_);
  void erase_marks() EXCLUDES(mark_mutex_);

  std::unique_ptr<File> file_;
  /// Growth adds a larger mapping. Older ones remain because a concurrent get() may still use them.
  std::vector<Mapping> mappings_;
  std::atomic<std::uint64_t*> entries_{nullptr};  ///< entry of page 1, in the newest mapping
  std::atomic<std::uint64_t> capacity_{0};        ///< file size in entries; set after entries_
  std::vector<bool> allocated_;                   ///< per block; a store into a hole could raise SIGBUS
  std::atomic<bool> stored_{false};               ///< the mapping was written since the last sync

  /// Held while a state or mark is written, because checkpoint() may run concurrently with set_mark().
  mutable Mutex mark_mutex_{"PageChecksums.mark"};
  std::optional<LogMark> mark_ GUARDED_BY(mark_mutex_);
  bool complete_ GUARDED_BY(mark_mutex_) = false;  ///< see complete_at_mark()
  std::uint64_t mark_sequence_ GUARDED_BY(mark_mutex_) = 0;
  std::uint64_t written_state_ GUARDED_BY(mark_mutex_) = 0;  ///< sequence of the newest state in the file
  bool mark_ended_ GUARDED_BY(mark_mutex_) = false;          ///< a sync has failed

  mutable Mutex state_mutex_{"PageChecksums.state"};
  ChecksumsState state_ GUARDED_BY(state_mutex_);
  std::uint64_t sequence_ GUARDED_BY(state_mutex_) = 0;
  std::optional<Error> sync_failed_ GUARDED_BY(state_mutex_);
};

}  // namespace sluice::storage
