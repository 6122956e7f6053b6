#include "base/temp_file.h"

#include <fcntl.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>

#include "base/os.h"

namespace sluice {

Result<TempFile> TempFile::create(const std::string& dir, const std::string& prefix) {
  static std::atomic<std::uint64_t> counter{0};
  for (;;) {
    std::string path = dir + "/" + prefix + std::to_string(counter++);
    UniqueFd fd;
    const int err = confined::open(confined::absolute(path), O_RDWR | O_CREAT | O_EXCL, 0600, fd);
    if (err == 0) return TempFile(std::move(fd), std::move(path));
    if (err != EEXIST) return errno_error("create a temporary file in " + dir, err);
  }
}

TempFile::TempFile(TempFile&& other) noexcept
    : fd_(std::move(other.fd_)), path_(std::exchange(other.path_, {})) {}

TempFile::~TempFile() {
  if (path_.empty()) return;
  (void)confined::unlink(confined::absolute(path_));
}

Result<void> TempFile::write_at(std::uint64_t offset, ByteView data) {
  return write_full(fd_.get(), offset, data, path_);
}

Result<void> TempFile::read_at(std::uint64_t offset, ByteSpan out) const {
  return read_full(fd_.get(), offset, out, path_);
}

Result<std::uint64_t> TempFile::size() const {
  return file_size(fd_.get(), path_);
}

Result<void> TempFile::truncate(std::uint64_t size) {
  if (::ftruncate(fd_.get(), static_cast<off_t>(size)) != 0) return errno_error("truncate " + path_, errno);
  return {};
}

}  // namespace sluice
