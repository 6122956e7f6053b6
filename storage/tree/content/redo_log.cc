#include "storage/tree/content/redo_log.h"

#include <unistd.h>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

// The record: the inode number, the size, the length of the path, and the path; then the offset, the length
// and the bytes of each range; then the CRC of all that. Each number has eight bytes.
constexpr const char* kRedoFile = "/file-redo";

void put_number(Bytes& record, std::uint64_t value) {
  record.resize(record.size() + 8);
  store_be<std::uint64_t>(record.data() + record.size() - 8, value);
}

ByteView take(ByteView& record, std::uint64_t length) {
  const ByteView taken = record.first(std::min<std::uint64_t>(length, record.size()));
  record = record.subspan(taken.size());
  return taken;
}

std::uint64_t take_number(ByteView& record) {
  const ByteView bytes = take(record, 8);
  return bytes.size() == 8 ? load_be<std::uint64_t>(bytes.data()) : 0;
}

Result<void> write_ranges(int fd, std::uint64_t size, ByteView ranges) {
  if (::ftruncate(fd, static_cast<off_t>(size)) != 0) return errno_error("truncate the file", errno);
  while (!ranges.empty()) {
    const std::uint64_t offset = take_number(ranges);
    TRY(write_full(fd, offset, take(ranges, take_number(ranges)), "the file"));
  }
  return sync_data(fd, "the file");
}

}  // namespace

Result<void> RedoLog::overwrite(int fd, const std::string& path, const Content& content,
                                const std::vector<ByteRange>& ranges) {
  struct stat st{};
  if (::fstat(fd, &st) != 0) return errno_error("stat", errno);
  MutexLock lock(mutex_);
  Bytes record;
  for (const std::uint64_t number : {std::uint64_t{st.st_ino}, content.size(), std::uint64_t{path.size()}})
    put_number(record, number);
  record.insert(record.end(), as_bytes(path).begin(), as_bytes(path).end());
  const std::size_t header = record.size();
  for (const ByteRange& range : ranges) {
    CHECK(range.size() <= kMaxBytes);
    put_number(record, range.begin);
    put_number(record, range.size());
    record.resize(record.size() + range.size());
    TRY(content.read(range.begin, ByteSpan(record).last(range.size())));
  }
  put_number(record, ltx::crc64(record));
  if (log_ == nullptr) {
    TRY_ASSIGN(auto created, fs_.open(data_dir_ + kRedoFile, {.write = true, .create = true}));
    TRY(fs_.sync_directory(data_dir_));
    log_ = std::move(created);
  }
  Result<void> written = log_->write_at(0, record);
  if (written.has_value()) written = log_->sync_data();
  if (written.has_value())
    written = write_ranges(fd, content.size(), ByteView(record).subspan(header, record.size() - header - 8));
  // A replay would undo later changes of the file.
  TRY(log_->truncate(0));
  TRY(log_->sync_data());
  return written;
}

Result<void> RedoLog::replay() {
  MutexLock lock(mutex_);
  const Result<Bytes> read = read_file(fs_, data_dir_ + kRedoFile, 2 * kMaxBytes);
  if (read.has_error()) return read.error().code == Errc::not_found ? Result<void>() : read.error();
  ByteView rest = *read;
  ByteView record = take(rest, std::max<std::size_t>(rest.size(), 8) - 8);
  if (!record.empty() && take_number(rest) == ltx::crc64(record)) {  // otherwise the file is untouched
    const std::uint64_t inode = take_number(record);
    const std::uint64_t size = take_number(record);
    const std::string path(as_text(take(record, take_number(record))));
    UniqueFd file;
    struct stat st{};
    if (confined::open_regular(fs_.locate(data_dir_ + "/fs/" + path), O_WRONLY, 0, file) == 0 &&
        ::fstat(file.get(), &st) == 0 && st.st_ino == inode)
      TRY(write_ranges(file.get(), size, record));
  }
  TRY(fs_.unlink(data_dir_ + kRedoFile));
  return fs_.sync_directory(data_dir_);
}

}  // namespace sluice::storage
