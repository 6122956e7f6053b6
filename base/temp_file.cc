#include "base/temp_file.h"

#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

#include <cerrno>

#include "base/os.h"

namespace sluice {

Result<TempFile> TempFile::create(const std::string& dir, const std::string& prefix) {
  std::string path = dir + "/" + prefix + "XXXXXX";
  UniqueFd fd(::mkostemp(path.data(), O_CLOEXEC));
  if (!fd) return errno_error("create a temporary file in " + dir, errno);
  return TempFile(std::move(fd), std::move(path));
}

TempFile::TempFile(TempFile&& other) noexcept
    : fd_(std::move(other.fd_)), path_(std::exchange(other.path_, {})) {}

TempFile::~TempFile() {
  if (path_.empty()) return;
  ::unlink(path_.c_str());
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
