#pragma once

#include <sys/stat.h>

#include <cstdint>

namespace sluice::fuse {

/// Changes when a file is modified or replaced.
struct FileStamp {
  ino_t ino = 0;
  off_t size = 0;
  std::int64_t modified_s = 0;
  std::int64_t modified_ns = 0;
  static FileStamp of(const struct stat& st) {
    return {st.st_ino, st.st_size, st.st_mtim.tv_sec, st.st_mtim.tv_nsec};
  }
  bool operator==(const FileStamp&) const = default;
};

}  // namespace sluice::fuse
