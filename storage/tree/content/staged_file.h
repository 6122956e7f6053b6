#pragma once

#include "storage/tree/content/file_table.h"

namespace sluice::storage {

/// Receives the content of one version from another node or from a backup, outside the backing tree. The
/// file stays on disk until finish() or discard(), so that a later transfer can resume. Not thread-safe.
class StagedFile {
 public:
  /// `path` is absolute. If `base` is the file's earlier version, only the bytes after it are received.
  StagedFile(FileTable& table, FileSystem& fs, std::string path, const FileTable::View& base = {})
      : table_(table),
        fs_(fs),
        path_(std::move(path)),
        base_(base.content),
        base_size_(base_ != nullptr ? base.version.size : 0) {}

  /// Opens the file, and hashes what an earlier transfer has left in it, up to `limit` bytes.
  Result<void> open(std::uint64_t limit);
  /// The offset of the next byte, after open().
  std::uint64_t size() const { return hasher_->size(); }
  /// The bytes that come from the base.
  std::uint64_t base_size() const { return base_size_; }
  const std::string& path() const { return path_; }
  Result<void> append(ByteView bytes);
  /// Closes the file. Errc::corrupt unless it has the content of `version`.
  Result<void> check(const FileVersion& version);
  /// Call after check(), and after a sync of path() unless there is a base. path() is unused afterwards.
  ContentPtr finish() const;
  void discard() {
    file_.reset();
    (void)fs_.unlink(path_);
  }

 private:
  FileTable& table_;
  FileSystem& fs_;
  std::string path_;
  ContentPtr base_;
  const std::uint64_t base_size_;
  UniqueFd file_;
  std::optional<Hasher> hasher_;
};

}  // namespace sluice::storage
