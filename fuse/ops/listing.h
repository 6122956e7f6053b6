#pragma once

#include <sys/stat.h>

#include <string>
#include <vector>

#include "base/bytes.h"
#include "fuse/session/lowlevel.h"

namespace sluice::fuse {

/// The reply to one READDIR request.
class Listing {
 public:
  explicit Listing(std::size_t size) : buffer_(size) {}

  /// Returns false if the entry does not fit. `next` is the offset at which the listing continues after it.
  bool add(const std::string& name, ino_t ino, mode_t mode, std::int64_t next) {
    struct stat st{};
    st.st_ino = ino;
    st.st_mode = mode;
    const std::size_t space = buffer_.size() - used_;
    const std::size_t need =
        fuse_add_direntry(nullptr, buffer_.data() + used_, space, name.c_str(), &st, next);
    if (need > space) return false;
    used_ += need;
    return true;
  }
  ByteView bytes() const { return std::as_bytes(std::span(buffer_.data(), used_)); }

 private:
  std::vector<char> buffer_;
  std::size_t used_ = 0;
};

}  // namespace sluice::fuse
