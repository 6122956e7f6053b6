#include "storage/wal/io.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>

#include "base/log.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::storage::apply {

Result<void> read_full(int fd, std::uint64_t offset, ByteSpan out, const std::string& what) {
  std::size_t done = 0;
  while (done < out.size()) {
    const ssize_t n = ::pread(fd, out.data() + done, out.size() - done, static_cast<off_t>(offset + done));
    if (n < 0 && errno == EINTR) continue;
    if (n < 0) return errno_error("read " + what, errno);
    if (n == 0) return make_error(Errc::corrupt, what + " ends at byte " + std::to_string(offset + done));
    done += static_cast<std::size_t>(n);
  }
  return {};
}

Result<void> read_pages_of_frames(int fd, std::uint64_t offset, ByteSpan out, std::size_t page_size,
                                  const std::string& what) {
  constexpr std::size_t kFrames = 64;
  std::array<std::byte, sqlite::kWalFrameHeaderSize> header{};  // of no interest, all into one place
  std::array<iovec, 2 * kFrames> parts;
  while (!out.empty()) {
    const std::size_t frames = std::min(out.size() / page_size, kFrames);
    for (std::size_t i = 0; i < frames; ++i) {
      parts[2 * i] = {header.data(), header.size()};
      parts[2 * i + 1] = {out.data() + i * page_size, page_size};
    }
    const std::size_t size = frames * (header.size() + page_size);
    const ssize_t n = ::preadv(fd, parts.data(), static_cast<int>(2 * frames), static_cast<off_t>(offset));
    if (n < 0 && errno == EINTR) continue;
    if (n < 0) return errno_error("read " + what, errno);
    if (static_cast<std::size_t>(n) != size) {
      return make_error(Errc::corrupt,
                        what + " ends at byte " + std::to_string(offset + static_cast<std::size_t>(n)));
    }
    offset += size;
    out = out.subspan(frames * page_size);
  }
  return {};
}

Result<void> write_full(int fd, std::uint64_t offset, ByteView data, const std::string& what) {
  std::size_t done = 0;
  while (done < data.size()) {
    const ssize_t n = ::pwrite(fd, data.data() + done, data.size() - done, static_cast<off_t>(offset + done));
    if (n < 0 && errno == EINTR) continue;
    if (n < 0) return errno_error("write " + what, errno);
    done += static_cast<std::size_t>(n);
  }
  return {};
}

Result<std::uint64_t> file_size(int fd, const std::string& what) {
  struct stat st {};
  if (::fstat(fd, &st) != 0) return errno_error("stat " + what, errno);
  return static_cast<std::uint64_t>(st.st_size);
}

Result<void> sync_data(int fd, const std::string& what) {
  if (::fdatasync(fd) != 0) return errno_error("fdatasync " + what, errno);
  return {};
}

Result<void> allocate(int fd, std::uint64_t offset, std::uint64_t length, const std::string& what) {
  int rc = 0;
  do {
    rc = ::fallocate(fd, FALLOC_FL_KEEP_SIZE, static_cast<off_t>(offset), static_cast<off_t>(length));
  } while (rc != 0 && errno == EINTR);
  if (rc == 0 || errno == EOPNOTSUPP) return {};
  return errno_error("allocate " + what, errno);
}

void inherit_owner(int fd, const std::string& model, unsigned mode_mask) {
  struct stat st {};
  if (::stat(model.c_str(), &st) != 0) return;
  // Convenience for other users' readers, not correctness: a daemon that is not root cannot give files away.
  if (::fchmod(fd, st.st_mode & mode_mask & 0777) != 0) LOG_DEBUG("fchmod like {}: errno {}", model, errno);
  if (::geteuid() == 0 && ::fchown(fd, st.st_uid, st.st_gid) != 0) {
    LOG_DEBUG("fchown like {}: errno {}", model, errno);
  }
}

}  // namespace sluice::storage::apply
