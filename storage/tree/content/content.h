// The bytes of one version of an ordinary file, which stay readable while clients change the file (I18).
//
// A Content has some ranges in a sparse file of its own, outside the backing tree, and finds the others
// elsewhere:
//
//                                its own ranges                 the others
//   a version in the tree        what clients have overwritten  the file's inode
//   a version that is received   what has been received         an earlier version, or zeros
#pragma once

#include <functional>
#include <memory>

#include "base/function_ref.h"
#include "base/mutex.h"
#include "base/os.h"
#include "base/thread_pool.h"
#include "storage/tree/content/byte_ranges.h"

namespace sluice::storage {

/// The size of the pieces in which content is read, hashed and sent.
inline constexpr std::size_t kContentPieceBytes = 1u << 20;

/// Receives a piece of a file, and its offset.
using DataVisitor = FunctionRef<Result<void>(std::uint64_t, ByteView)>;
/// Calls `visit` with the pieces of `range` of an open file, in order. It may skip holes. Errc::corrupt if
/// the file ends too early.
Result<void> read_file_data(int fd, ByteRange range, DataVisitor visit);
/// Makes `range` of an open file read as zeros, and frees its space if the file system can.
Result<void> write_hole(int fd, ByteRange range);

class Content;
using ContentPtr = std::shared_ptr<Content>;

/// Thread-safe. A read fails with Errc::not_found if the bytes are lost, and with Errc::corrupt if they end
/// early.
class Content {
 public:
  /// Opens the inode for reading.
  using Opener = std::function<Result<UniqueFd>()>;

  /// The first `size` bytes of an inode. Without `inode`, they are lost. `trash` will remove the own file.
  Content(std::uint64_t size, Opener inode, std::shared_ptr<ThreadPool> trash);
  /// `ranges` of `file` over `base`, which may be nullptr. Without `trash`, the file stays.
  Content(std::uint64_t size, confined::Path file, ByteRanges ranges, ContentPtr base,
          std::shared_ptr<ThreadPool> trash);
  ~Content();
  Content(const Content&) = delete;
  Content& operator=(const Content&) = delete;

  std::uint64_t size() const { return size_; }
  Result<void> read(std::uint64_t offset, ByteSpan out) const;
  /// Calls `visit` with the pieces of `range`, in order. It may skip holes.
  Result<void> read_data(ByteRange range, DataVisitor visit) const EXCLUDES(mutex_);

  /// Of a received version: the earlier one, and the ranges in which this one may differ from it.
  ContentPtr base() const EXCLUDES(mutex_);
  std::vector<ByteRange> own_ranges() const EXCLUDES(mutex_);
  /// Its own file, if that has all of its bytes.
  std::optional<confined::Path> whole_file() const EXCLUDES(mutex_);
  /// True if this is a received version that begins with all bytes of `earlier`, its base. May read a block.
  bool continues(const ContentPtr& earlier) const;

  /// Call before `range` of the inode changes. Copies those bytes to the own file, for which `unused_path`
  /// gives a name. After an error, the bytes are lost. Calls must not overlap.
  Result<void> preserve(ByteRange range, FunctionRef<confined::Path()> unused_path) EXCLUDES(mutex_);
  /// Runs `rename`, which moves whole_file() into the backing tree, and returns 0 or an errno. After a
  /// success, the bytes are those of `inode`.
  int move_into_tree(FunctionRef<int()> rename, Opener inode) EXCLUDES(mutex_);

 private:
  Result<void> copy_to_own_file(ByteRange range, FunctionRef<confined::Path()> unused_path) EXCLUDES(mutex_);

  const std::uint64_t size_;
  const std::shared_ptr<ThreadPool> trash_;
  mutable Mutex mutex_{"Content"};
  ByteRanges own_ GUARDED_BY(mutex_);
  confined::Path file_ GUARDED_BY(mutex_);  ///< has own_
  std::shared_ptr<const Opener> inode_ GUARDED_BY(mutex_);
  ContentPtr base_ GUARDED_BY(mutex_);
  bool is_lost_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::storage
