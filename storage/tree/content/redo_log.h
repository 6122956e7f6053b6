// DATA/file-redo makes an overwrite of some ranges of an ordinary file atomic (decision 0045). It has the new
// bytes from before the first write until after the file's sync, and is empty otherwise.
#pragma once

#include "storage/tree/content/content.h"

namespace sluice::storage {

/// Thread-safe. The functions block on the disk, and run one at a time.
class RedoLog {
 public:
  /// The most bytes that overwrite() takes. It keeps them in memory.
  static constexpr std::uint64_t kMaxBytes = 32u << 20;

  RedoLog(FileSystem& fs, std::string data_dir) : fs_(fs), data_dir_(std::move(data_dir)) {}

  /// Gives the file `fd` the size of `content` and its `ranges`, durably. `path` is the file's name in the
  /// mount. After an error, the file may have some of the new bytes.
  Result<void> overwrite(int fd, const std::string& path, const Content& content,
                         const std::vector<ByteRange>& ranges) EXCLUDES(mutex_);
  /// Completes the overwrite that a crash has interrupted, if any.
  Result<void> replay() EXCLUDES(mutex_);

 private:
  FileSystem& fs_;
  const std::string data_dir_;
  Mutex mutex_{"RedoLog"};
  std::unique_ptr<File> log_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
