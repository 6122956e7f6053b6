// The last commit that a client made in a lent database (storage/halt/forwarding_database.h), until it is in
// the log.
#pragma once

#include <memory>
#include <optional>

#include "base/mutex.h"
#include "base/os.h"
#include "storage/halt/forwarding_database.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::storage::apply {

/// The WAL as it will be after a write that has not been performed.
struct WalAfterWrite {
  const File& wal;
  std::uint64_t offset;
  ByteView data;

  Result<void> read(std::uint64_t at, ByteSpan out) const;
  Result<sqlite::FrameHeader> frame(std::uint32_t page_size, std::uint32_t number) const;
};

struct OwnCommit {
  LocalCommit made;
  sqlite::WalIndexHeader before;  ///< what was published then
  sqlite::WalPosition end;        ///< its last frame
  bool accepted = false;          ///< by the primary

  /// Does a valid wal-index show it?
  bool is_published(const sqlite::WalIndexHeader& now) const {
    return accepted && (now.mx_frame != before.mx_frame || now.salts != before.salts);
  }
};

/// Thread-safe; a leaf.
class OwnCommitSlot {
 public:
  explicit OwnCommitSlot(FileSystem& fs) : fs_(fs) {}
  ~OwnCommitSlot() { clear(); }

  std::optional<OwnCommit> get() const EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    return commit_;
  }
  void set(OwnCommit commit) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    commit_ = std::move(commit);
  }
  void accept() EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    if (commit_) commit_->accepted = true;
  }
  /// It will never be in the log.
  void clear() EXCLUDES(mutex_) { clear(std::nullopt); }
  /// The log is at `post`. Another client may have made the next one since.
  void logged(const Pos& post) EXCLUDES(mutex_) { clear(post); }
  /// Waits until no accepted commit is left. False: the deadline has passed.
  bool await_logged(MonotonicTime deadline) EXCLUDES(mutex_) {
    MutexLock lock(mutex_);
    while (commit_ && commit_->accepted)
      if (!cleared_.wait_until(mutex_, deadline)) return !commit_ || !commit_->accepted;
    return true;
  }

 private:
  void clear(const std::optional<Pos>& only) EXCLUDES(mutex_) {
    {
      MutexLock lock(mutex_);
      if (!commit_ || (only && commit_->made.head.post != *only)) return;
      (void)fs_.unlink(commit_->made.image);  // the next start removes what is left
      commit_.reset();
    }
    cleared_.notify_all();
  }

  FileSystem& fs_;
  mutable Mutex mutex_;
  CondVar cleared_;
  std::optional<OwnCommit> commit_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage::apply
