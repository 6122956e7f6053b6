#include "storage/tree/content/content.h"

#include <fcntl.h>
#include <unistd.h>

#include "base/check.h"

namespace sluice::storage {
namespace {

/// In a shorter range, finding the holes costs more than reading them.
constexpr std::uint64_t kMinSparseBytes = 128u << 10;
/// preserve() copies whole units, so that a run of small writes needs few copies.
constexpr std::uint64_t kPreservedBytes = 32u << 10;

/// Reads the first piece of data in `range` into `piece`, and returns its offset. The bytes before that
/// offset are zeros. `piece` may be empty.
Result<std::uint64_t> read_first_piece(int fd, ByteRange range, Bytes& piece) {
  if (range.size() >= kMinSparseBytes) {
    const off_t data = ::lseek(fd, static_cast<off_t>(range.begin), SEEK_DATA);
    if (data >= 0) range.begin = std::min(range.end, static_cast<std::uint64_t>(data));
    if (data < 0 && errno == ENXIO && value_or(file_size(fd, ""), 0, "the range is then read") >= range.end)
      range.begin = range.end;
  }
  piece.resize(std::min<std::uint64_t>(range.size(), kContentPieceBytes));
  const bool may_be_sparse = piece.size() >= kMinSparseBytes;
  const off_t hole = may_be_sparse ? ::lseek(fd, static_cast<off_t>(range.begin), SEEK_HOLE) : -1;
  if (std::cmp_greater(hole, range.begin) && std::cmp_less(hole, range.end)) {
    // A piece ends at a hole, or a file with scattered blocks would be copied as a dense one.
    piece.resize(std::min<std::uint64_t>(piece.size(), static_cast<std::uint64_t>(hole) - range.begin));
    // Space from fallocate(2) counts as a hole only until it is in the page cache, so do not read ahead.
    (void)::posix_fadvise(fd, 0, 0, POSIX_FADV_RANDOM);
  }
  TRY(read_full(fd, range.begin, piece, "the file"));
  if (may_be_sparse && all_zero(piece)) range.begin += std::exchange(piece, {}).size();
  return range.begin;
}

}  // namespace

Result<void> read_file_data(int fd, ByteRange range, DataVisitor visit) {
  for (Bytes piece; !range.empty(); range.begin += piece.size()) {
    TRY_ASSIGN(range.begin, read_first_piece(fd, range, piece));
    if (!piece.empty()) TRY(visit(range.begin, piece));
  }
  return {};
}

Result<void> write_hole(int fd, ByteRange range) {
  if (range.empty() || ::fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                                   static_cast<off_t>(range.begin), static_cast<off_t>(range.size())) == 0)
    return {};
  if (errno != EOPNOTSUPP) return errno_error("punch a hole", errno);
  return read_file_data(fd, range, [fd](std::uint64_t offset, ByteView piece) {
    return write_full(fd, offset, Bytes(piece.size()), "the file");
  });
}

Content::Content(std::uint64_t size, Opener inode, std::shared_ptr<ThreadPool> trash)
    : size_(size), trash_(std::move(trash)), is_lost_(!inode) {
  if (inode) inode_ = std::make_shared<Opener>(std::move(inode));
}

Content::Content(std::uint64_t size, confined::Path file, ByteRanges ranges, ContentPtr base,
                 std::shared_ptr<ThreadPool> trash)
    : size_(size),
      trash_(std::move(trash)),
      own_(std::move(ranges)),
      file_(std::move(file)),
      base_(std::move(base)) {
  own_.add({base_ != nullptr ? base_->size() : 0, size_});
}

// Removing a large file takes long, and the last reference can end on any thread.
Content::~Content() {
  if (trash_ != nullptr && !file_.relative.empty())
    trash_->post([path = file_] { (void)confined::unlink(path); });
}

Result<void> Content::read(std::uint64_t offset, ByteSpan out) const {
  if (offset + out.size() > size_) return make_error(Errc::corrupt, "the file ends too early");
  std::ranges::fill(out, std::byte{0});
  return read_data({offset, offset + out.size()}, [&](std::uint64_t at, ByteView piece) -> Result<void> {
    std::ranges::copy(piece, out.subspan(at - offset).begin());
    return {};
  });
}

// preserve() moves bytes to the own file before the inode changes. A read from the inode is therefore valid
// if its bytes have not moved by its end.
Result<void> Content::read_data(ByteRange range, DataVisitor visit) const {
  range = range.within({0, size_});
  for (Bytes piece; !range.empty();) {
    UniqueFd fd;
    std::shared_ptr<const Opener> inode;
    ContentPtr base;
    ByteRange part;
    {
      MutexLock lock(mutex_);
      if (is_lost_) return make_error(Errc::not_found, "this version has been overwritten or removed");
      bool is_own = false;
      std::tie(part, is_own) = own_.first_part(range);
      if (const int err = is_own ? confined::open_regular(file_, O_RDONLY, 0, fd) : 0)
        return errno_error("open", err);
      if (!is_own) std::tie(inode, base) = std::pair(inode_, base_);
    }
    if (base != nullptr) {
      TRY(base->read_data(part, visit));
      range.begin = part.end;
      continue;
    }
    if (inode != nullptr) {
      TRY_ASSIGN(fd, (*inode)());
    }
    const Result<std::uint64_t> offset = read_first_piece(fd.get(), part, piece);
    const ByteRange read{part.begin, offset.has_value() ? *offset + piece.size() : part.end};
    if (MutexLock lock(mutex_); is_lost_ || (inode != nullptr && !own_.within(read).empty())) continue;
    TRY(offset);
    if (!piece.empty()) TRY(visit(*offset, piece));
    range.begin = read.end;
  }
  return {};
}

ContentPtr Content::base() const {
  MutexLock lock(mutex_);
  return base_;
}

std::vector<ByteRange> Content::own_ranges() const {
  MutexLock lock(mutex_);
  return own_.within({0, size_});
}

std::optional<confined::Path> Content::whole_file() const {
  MutexLock lock(mutex_);
  return inode_ == nullptr && base_ == nullptr && !is_lost_ ? std::optional(file_) : std::nullopt;
}

// A transfer by blocks repeats the beginning of the last block of the base.
bool Content::continues(const ContentPtr& earlier) const {
  if (earlier == nullptr || base() != earlier || size_ < earlier->size()) return false;
  const std::vector<ByteRange> ranges = own_ranges();
  const ByteRange repeated{ranges.empty() ? size_ : ranges.front().begin, earlier->size()};
  if (repeated.size() > kContentPieceBytes) return false;
  Bytes before(repeated.size());
  Bytes after(repeated.size());
  return repeated.empty() || (earlier->read(repeated.begin, before).has_value() &&
                              read(repeated.begin, after).has_value() && before == after);
}

Result<void> Content::preserve(ByteRange range, FunctionRef<confined::Path()> unused_path) {
  range = range.within({0, size_});
  if (range.empty()) return {};
  range = {range.begin - range.begin % kPreservedBytes,
           std::min(size_, range.end + (kPreservedBytes - range.end % kPreservedBytes) % kPreservedBytes)};
  while (!range.empty()) {
    ByteRange part;
    bool is_preserved = false;
    {
      MutexLock lock(mutex_);
      if (is_lost_) return {};
      CHECK(inode_ != nullptr);
      std::tie(part, is_preserved) = own_.first_part(range);
    }
    const Result<void> copied = is_preserved ? Result<void>() : copy_to_own_file(part, unused_path);
    MutexLock lock(mutex_);
    is_lost_ = copied.has_error();
    // A full disk needs the space.
    if (is_lost_ && !file_.relative.empty()) (void)confined::unlink(std::exchange(file_, {}));
    TRY(copied);
    own_.add(part);
    range.begin = part.end;
  }
  return {};
}

Result<void> Content::copy_to_own_file(ByteRange range, FunctionRef<confined::Path()> unused_path) {
  UniqueFd fd;
  {
    MutexLock lock(mutex_);
    const bool is_new = file_.relative.empty();
    if (is_new) file_ = unused_path();
    if (const int err = confined::open_regular(file_, O_WRONLY | O_CREAT, 0600, fd))
      return errno_error("create a copy", err);
    if (is_new && ::ftruncate(fd.get(), static_cast<off_t>(size_)) != 0)
      return errno_error("extend a copy", errno);
  }
  return read_data(range, [&fd](std::uint64_t offset, ByteView piece) {
    return write_full(fd.get(), offset, piece, "the copy");
  });
}

int Content::move_into_tree(FunctionRef<int()> rename, Opener inode) {
  MutexLock lock(mutex_);
  CHECK(inode_ == nullptr && base_ == nullptr);
  if (const int err = rename()) return err;
  own_ = {};
  file_ = {};
  inode_ = std::make_shared<Opener>(std::move(inode));
  return 0;
}

}  // namespace sluice::storage
