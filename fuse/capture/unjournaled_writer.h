#pragma once

#include <cstdint>

#include "fuse/observer.h"

namespace sluice::fuse {

/// A handle that writes a database file without a journal. With sync, only a new database's first commit may
/// do that, as in VACUUM INTO, so this class finds the end of that commit. Not thread-safe.
class UnjournaledWriter {
 public:
  enum class FirstCommit { none, writing, refused };

  UnjournaledWriter(std::uint64_t handle, bool uses_locks) : handle_(handle), uses_locks_(uses_locks) {}

  std::uint64_t handle() const { return handle_; }
  /// True if the writer takes POSIX locks, whose release shows the end of its transactions.
  bool uses_locks() const { return uses_locks_; }
  FirstCommit first_commit() const { return first_commit_; }

  /// Records a write, and returns true if it belongs to a transaction after the first.
  bool starts_later_transaction(const Op& write);
  /// True if `write` can be the first or the last write of the first commit.
  bool may_bound_first_commit(const Op& write) const;
  /// Records such a write, and returns true if it is the last. No FSYNC follows with synchronous=OFF.
  bool completes_first_commit(const Op& write);
  /// Records the quorum's answer to the first commit.
  void end_first_commit(bool acknowledged);

 private:
  std::uint64_t handle_;
  bool uses_locks_;
  FirstCommit first_commit_ = FirstCommit::none;
  std::uint64_t written_bytes_ = 0;  ///< the end of the last write since page 1 was written
  std::uint64_t claimed_bytes_ = 0;  ///< the file size according to page 1; 0 if unknown
};

}  // namespace sluice::fuse
