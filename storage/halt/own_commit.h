// Holds the last forwarded commit (forwarding_database.h) until it is logged.
#pragma once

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
  sqlite::WalIndexHeader before;  ///< the published state before the commit
  sqlite::WalPosition end;        ///< its last frame
  bool accepted = false;          ///< by the primary

  /// `now` must be a valid header.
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
  /// Discards a commit that will never be logged.
  void clear() EXCLUDES(mutex_) { clear(std::nullopt); }
  /// Clears the slot only if it holds the commit that ends at `post`; a client may have made the next one.
  void logged(const Pos& post) EXCLUDES(mutex_) { clear(post); }
  /// Waits until no accepted commit is left. False on timeout.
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
      (void)fs_.unlink(commit_->made.image);  // after an error, the next start removes it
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
