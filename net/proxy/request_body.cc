#include "net/proxy/request_body.h"

#include <sys/statvfs.h>

#include "net/socket/on_pool.h"

namespace sluice::net {

RequestBody::~RequestBody() {
  CHECK(file_bytes_ <= spool_.bytes);
  spool_.bytes -= file_bytes_;
  if (file_) spool_.pool.post([file = std::move(file_)] {});  // deleting a long file can block
}

asio::awaitable<Result<void>> RequestBody::spill() {
  if (tail_.size() < kMemoryBytes) co_return Result<void>();
  std::function<Result<void>()> write = [this, offset = file_bytes_, total = spool_.bytes + tail_.size()] {
    return write_tail(offset, total);
  };
  file_bytes_ += tail_.size();
  spool_.bytes += tail_.size();
  const Result<void> written = co_await on_pool(spool_.pool, write);
  std::string().swap(tail_);  // a slow client must not keep the allocation
  co_return written;
}

// The spool shares its disk with the databases, and any client can upload. If uploads could fill that disk,
// commits would fail. The spool therefore never holds more than the space that remains free.
Result<void> RequestBody::write_tail(std::uint64_t offset, std::uint64_t spooled_bytes) {
  if (!file_) {
    TRY_ASSIGN(TempFile created, TempFile::create(spool_.directory, "body-"));
    file_ = std::make_shared<TempFile>(std::move(created));
  }
  struct statvfs disk{};
  if (::fstatvfs(file_->fd(), &disk) != 0) return errno_error("statvfs " + spool_.directory, errno);
  if (spooled_bytes > std::uint64_t{disk.f_bavail} * disk.f_frsize)
    return make_error(Errc::no_space, "uploads take half of the free space for " + spool_.directory +
                                          "; set --proxy-max-body, or enlarge the disk");
  return file_->write_at(offset, as_bytes(tail_));
}

asio::awaitable<Result<std::string>> RequestBody::read_file(std::uint64_t offset) const {
  CHECK(offset < file_bytes_);
  std::function<Result<std::string>()> read = [this, offset]() -> Result<std::string> {
    std::string piece(std::min<std::uint64_t>(kMemoryBytes, file_bytes_ - offset), '\0');
    TRY(file_->read_at(offset, std::as_writable_bytes(std::span(piece))));
    return piece;
  };
  co_return co_await on_pool(spool_.pool, read);
}

}  // namespace sluice::net
