#pragma once

#include <sys/stat.h>

#include <map>
#include <memory>
#include <vector>

#include "base/mutex.h"
#include "storage/replica/commit_image.h"

namespace sluice::storage {

/// A replica's database file together with a client's writes that the primary has not committed yet
/// (decision 0029). The writes go to an unlinked file under DATA/tmp, and the mount shows them in place of
/// the database file's bytes. The database file therefore never has content that the log lacks. Thread-safe.
class PendingFile {
 public:
  /// Errc::not_found if the database `name` has no file.
  static Result<std::shared_ptr<PendingFile>> open(Store& store, const std::string& name);

  ino_t inode() const { return inode_; }  ///< of the database file
  /// The owner and mode of the database file.
  Result<NewDatabase> attributes() const;

  Result<void> write(std::uint64_t offset, ByteView data) EXCLUDES(mutex_);
  Result<void> truncate(std::uint64_t size) EXCLUDES(mutex_);
  /// Forgets the writes.
  void clear() EXCLUDES(mutex_);

  /// True if there has been a write or a truncation since open() or clear().
  bool is_dirty() const EXCLUDES(mutex_);
  /// True if each of the `length` bytes from `offset` on has been written.
  bool has_written(std::uint64_t offset, std::uint64_t length) const EXCLUDES(mutex_);
  /// In bytes.
  Result<std::uint64_t> size() const EXCLUDES(mutex_);
  /// Like File::read_at().
  Result<std::size_t> read(std::uint64_t offset, ByteSpan out) const EXCLUDES(mutex_);
  /// The pages up to `last` that may differ from the database file's, ascending.
  std::vector<Pgno> changed_pages(std::uint32_t page_size, std::uint32_t last) const EXCLUDES(mutex_);
  /// Appends the whole content to `image`.
  Result<void> copy_to(CommitImage& image) const EXCLUDES(mutex_);

 private:
  PendingFile(Store& store, const std::string& name, std::unique_ptr<File> base, ino_t inode);
  Result<void> make_dirty() REQUIRES(mutex_);

  FileSystem& fs_;
  const std::string spool_path_;
  const std::unique_ptr<File> base_;
  const ino_t inode_;
  mutable Mutex mutex_{"PendingFile"};
  /// Has the written bytes at their offsets. nullptr unless is_dirty(); the members below need it.
  std::unique_ptr<File> spool_ GUARDED_BY(mutex_);
  std::map<std::uint64_t, std::uint64_t> written_ GUARDED_BY(mutex_);  ///< from begin to end; no two touch
  std::uint64_t size_ GUARDED_BY(mutex_) = 0;
  std::uint64_t base_size_ GUARDED_BY(mutex_) =
      0;  ///< bytes of the database file that no truncation has cut off
};

}  // namespace sluice::storage
