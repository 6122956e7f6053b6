#include "storage/replica/pending_file.h"

#include <algorithm>

namespace sluice::storage {

PendingFile::PendingFile(Store& store, const std::string& name, std::unique_ptr<File> base, ino_t inode)
    : fs_(store.fs()),
      spool_path_(store.tmp_dir() + "/" + escape_name(name) + ".dirty"),
      base_(std::move(base)),
      inode_(inode) {}

Result<std::shared_ptr<PendingFile>> PendingFile::open(Store& store, const std::string& name) {
  TRY_ASSIGN(auto base, store.fs().open(store.backing_path(name), {}));
  struct stat st{};
  if (::fstat(base->fd(), &st) != 0) return errno_error("stat " + name, errno);
  return std::shared_ptr<PendingFile>(new PendingFile(store, name, std::move(base), st.st_ino));
}

Result<NewDatabase> PendingFile::attributes() const {
  struct stat st{};
  if (::fstat(base_->fd(), &st) != 0) return errno_error("stat " + base_->path(), errno);
  return NewDatabase{0, st.st_uid, st.st_gid, st.st_mode & 0777};
}

Result<void> PendingFile::make_dirty() {
  if (spool_ != nullptr) return {};
  TRY_ASSIGN(size_, base_->size());
  base_size_ = size_;
  TRY_ASSIGN(auto spool, fs_.open(spool_path_, {.write = true, .create = true}));
  TRY(fs_.unlink(spool_path_));
  spool_ = std::move(spool);
  return {};
}

Result<void> PendingFile::write(std::uint64_t offset, ByteView data) {
  MutexLock lock(mutex_);
  TRY(make_dirty());
  TRY(spool_->write_at(offset, data));
  std::uint64_t begin = offset;
  std::uint64_t end = offset + data.size();
  auto range = written_.lower_bound(begin);
  if (range != written_.begin() && std::prev(range)->second >= begin) --range;
  for (; range != written_.end() && range->first <= end; range = written_.erase(range)) {
    begin = std::min(begin, range->first);
    end = std::max(end, range->second);
  }
  written_.emplace(begin, end);
  size_ = std::max(size_, end);
  return {};
}

Result<void> PendingFile::truncate(std::uint64_t size) {
  MutexLock lock(mutex_);
  TRY(make_dirty());
  written_.erase(written_.lower_bound(size), written_.end());
  if (!written_.empty()) written_.rbegin()->second = std::min(written_.rbegin()->second, size);
  size_ = size;
  base_size_ = std::min(base_size_, size);
  return {};
}

void PendingFile::clear() {
  MutexLock lock(mutex_);
  spool_.reset();
  written_.clear();
}

bool PendingFile::is_dirty() const {
  MutexLock lock(mutex_);
  return spool_ != nullptr;
}

bool PendingFile::has_written(std::uint64_t offset, std::uint64_t length) const {
  MutexLock lock(mutex_);
  const auto next = written_.upper_bound(offset);
  return next != written_.begin() && std::prev(next)->second >= offset + length;
}

Result<std::uint64_t> PendingFile::size() const {
  MutexLock lock(mutex_);
  return spool_ != nullptr ? Result<std::uint64_t>(size_) : base_->size();
}

Result<std::size_t> PendingFile::read(std::uint64_t offset, ByteSpan out) const {
  MutexLock lock(mutex_);
  if (spool_ == nullptr) return base_->read_at(offset, out);
  const auto bytes_before = [&](std::uint64_t limit) {
    return static_cast<std::size_t>(std::min<std::uint64_t>(out.size(), limit - std::min(limit, offset)));
  };
  out = out.first(bytes_before(size_));
  std::ranges::fill(out, std::byte{0});
  TRY(base_->read_at(offset, out.first(bytes_before(base_size_))));
  auto range = written_.upper_bound(offset);
  if (range != written_.begin()) --range;
  for (; range != written_.end() && range->first < offset + out.size(); ++range) {
    const std::size_t skipped = bytes_before(range->first);
    TRY(spool_->read_at(offset + skipped, out.first(bytes_before(range->second)).subspan(skipped)));
  }
  return out.size();
}

std::vector<Pgno> PendingFile::changed_pages(std::uint32_t page_size, std::uint32_t last) const {
  MutexLock lock(mutex_);
  std::vector<Pgno> pages;
  if (spool_ == nullptr) return pages;
  std::uint64_t next = 1;
  const auto add = [&](std::uint64_t begin, std::uint64_t end) {
    next = std::max(next, begin / page_size + 1);
    for (; next <= last && (next - 1) * page_size < end; ++next) {
      const Pgno pgno(static_cast<std::uint32_t>(next));
      if (pgno != lock_page(page_size)) pages.push_back(pgno);
    }
  };
  for (const auto& [begin, end] : written_)
    if (begin < base_size_) add(begin, end);
  if (base_size_ < size_) add(base_size_, size_);
  return pages;
}

Result<void> PendingFile::copy_to(CommitImage& image) const {
  Bytes piece(std::size_t{256} << 10);
  for (std::size_t length = piece.size(); length == piece.size();) {
    TRY_ASSIGN(length, read(image.size(), piece));
    TRY(image.append(ByteView(piece).first(length)));
  }
  return {};
}

}  // namespace sluice::storage
