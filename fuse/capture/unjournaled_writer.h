#pragma once

#include <cstdint>

#include "fuse/observer.h"
#include "storage/capture/database_files.h"

namespace sluice::fuse {

/// A handle that writes a database file without a journal. With sync, only a new database's first commit may
/// do that, as in a backup, and only if page 1 shows which write ends that commit. No FSYNC follows with
/// synchronous=OFF. Not thread-safe.
class UnjournaledWriter {
 public:
  enum class FirstCommit { none, writing, refused };
  enum class Verdict {
    proceed,
    commit,  ///< the write ends the first commit, and must wait for the quorum
    refuse,  ///< the write belongs to a commit whose end cannot be recognised
  };

  UnjournaledWriter(std::uint64_t handle, bool uses_locks) : handle_(handle), uses_locks_(uses_locks) {}

  std::uint64_t handle() const { return handle_; }
  /// True if the writer takes POSIX locks, whose release shows the end of its transactions.
  bool uses_locks() const { return uses_locks_; }
  FirstCommit first_commit() const { return first_commit_; }

  /// Call before each write to a database without captured pages. `file` is the file before the write.
  /// `cipher_page_size` is the page size in bytes that is known for the written salt, or 0.
  Verdict judge(const Op& write, const storage::FileHead& file, std::uint32_t cipher_page_size);
  /// True if `write` can be the first or the last write of the first commit.
  bool may_bound_first_commit(const Op& write) const;
  /// True if `write` can continue a page-by-page copy of a file that is longer than its header claims.
  bool extends_copy(const Op& write, std::uint64_t database_bytes) const;
  /// Records the quorum's answer to the first commit.
  void end_first_commit(bool acknowledged);

 private:
  Verdict judge_first_page(const Op& write, std::uint64_t file_bytes, std::uint32_t cipher_page_size);

  std::uint64_t handle_;
  bool uses_locks_;
  FirstCommit first_commit_ = FirstCommit::none;
  std::uint64_t claimed_bytes_ = 0;  ///< the file size according to page 1; 0 if unknown
};

}  // namespace sluice::fuse
