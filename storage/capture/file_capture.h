// Captures the changes that clients make to the database file itself. They come from SQLite with a journal or
// a WAL, from SQLite without either, or from another program such as cp. See docs/internals/capture.md,
// "Changes without a commit point".
#pragma once

#include "storage/capture/capture_scheduler.h"
#include "storage/capture/first_commit_write.h"
#include "storage/capture/quorum_commit.h"

namespace sluice::storage {

/// One write or truncation of a database file.
struct FileChange {
  std::uint64_t offset = 0;  ///< of the write, or the new size
  ByteView data{};           ///< empty for a truncation
  std::uint64_t handle = 0;  ///< identifies the open file of a write
  bool write_only = false;   ///< it is open with O_WRONLY, which SQLite never uses
  bool own = false;          ///< the node itself is the writer

  bool is_write() const { return !data.empty(); }
};

enum class ChangeKind {
  backfill,     ///< a checkpoint copies captured frames
  trim,         ///< SQLite cuts off the pages that a captured commit has freed
  journaled,    ///< part of a transaction, or of its rollback
  unjournaled,  ///< SQLite without a journal on disk, or a program that looks like it
  copy,         ///< certainly not SQLite
};

/// What is known about the database and the writer just before a change.
struct WriteFacts {
  bool external = false;  ///< SQLite cannot be the writer
  bool wal_has_frames = false;
  bool has_journal = false;
  bool has_dirty_pages = false;
  std::uint64_t database_bytes = 0;  ///< at the captured position
};

ChangeKind classify(const FileChange& change, const WriteFacts& facts);

/// A step of CapturePipeline, whose commit lock it takes. Thread-safe. A Result<int> is the errno of
/// `perform` or 0, or an error if capture refuses the operation.
class FileCapture {
 public:
  FileCapture(CaptureContext& context, CapturePipeline& pipeline, CaptureScheduler& scheduler,
              QuorumCommit& quorum)
      : context_(context), pipeline_(pipeline), scheduler_(scheduler), quorum_(quorum) {}

  /// True if an operation on the database may have to wait, or to open a file through the mount. It must then
  /// run on a pool. `write` is nullptr for other operations than a write of the file. Does not block.
  bool may_block(const FileChange* write);
  /// Call on a pool before change(). Finds out whether a new writer without a journal takes SQLite's locks.
  void identify_writer(const FileChange& change);
  Result<int> change(const FileChange& change, FunctionRef<int()> perform);
  /// An fsync of the file through `handle`.
  Result<int> sync(std::uint64_t handle, FunctionRef<int()> perform);

  /// Whether writes without a journal, or an abandoned journal, await their capture.
  enum class Deferred { nothing, open_journal, changes };
  Deferred find_deferred();
  /// Captures them; see CapturePipeline::capture_if_unlocked(). While that returns false, the database is
  /// reported as not replicated: after two seconds, or with `reports_at_once` as soon as the writer is known.
  Result<bool> capture_deferred(int probe, bool reports_at_once);
  /// Durably restores the pages that a dead writer has changed, and keeps its journal. Does nothing and
  /// returns false if there are none, or while the database is open.
  Result<bool> roll_back_hot_journal();

 private:
  /// A read-write handle that writes the file without a journal.
  struct UnjournaledWriter {
    enum class FirstCommit { unfinished, acknowledged, refused };
    std::uint64_t handle = 0;
    bool uses_locks = false;  ///< it takes POSIX locks, whose release shows the end of its transactions
    FirstCommit first_commit = FirstCommit::unfinished;
  };

  bool is_external(const FileChange& change) REQUIRES(pipeline_.mutex_);
  bool ignores_journal(const FileChange& change) REQUIRES(pipeline_.mutex_);
  bool needs_identification(const FileChange& change) REQUIRES(pipeline_.mutex_);
  Result<WriteFacts> gather(const FileChange& change, bool external) REQUIRES(pipeline_.mutex_);
  /// The identified writer if it has this handle, or else nullptr.
  const UnjournaledWriter* writer_with(std::uint64_t handle) const REQUIRES(pipeline_.mutex_);
  Result<FirstCommitWrite> judge_unjournaled(const FileChange& change) REQUIRES(pipeline_.mutex_);
  Result<bool> before_unjournaled(const FileChange& change, const WriteFacts& facts)
      REQUIRES(pipeline_.mutex_);
  Result<void> finish_first_commit(std::uint64_t handle);
  void start_writeback(std::size_t bytes) REQUIRES(pipeline_.mutex_);
  void report_deferred(bool at_once) REQUIRES(pipeline_.mutex_);
  void clear_report() REQUIRES(pipeline_.mutex_);

  CaptureContext& context_;
  CapturePipeline& pipeline_;
  CaptureScheduler& scheduler_;
  QuorumCommit& quorum_;
  Database& database_ = pipeline_.database();
  DatabaseFiles& files_ = pipeline_.files();
  /// I2: all clients sync the file through one backing descriptor, which reports an error only once. A sync
  /// therefore records its outcome before the next one starts.
  Mutex sync_mutex_{"FileCapture.sync"};
  std::optional<UnjournaledWriter> writer_ GUARDED_BY(pipeline_.mutex_);
  std::uint64_t checkpointer_ GUARDED_BY(pipeline_.mutex_) = 0;  ///< the handle of the last backfill
  std::optional<MonotonicTime> deferred_since_ GUARDED_BY(pipeline_.mutex_);
  std::uint64_t bytes_since_writeback_ GUARDED_BY(pipeline_.mutex_) = 0;
};

}  // namespace sluice::storage
