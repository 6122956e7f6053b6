#include "storage/capture/database_files.h"

#include <algorithm>

#include "base/check.h"

namespace sluice::storage {

Result<std::shared_ptr<File>> DatabaseFiles::open(const char* suffix) const {
  auto file = fs_.open(path(suffix), {});
  if (file.has_value()) return std::shared_ptr<File>(std::move(*file));
  if (file.error().code == Errc::not_found) return std::shared_ptr<File>();
  return file.error();
}

std::shared_ptr<File> DatabaseFiles::share_wal() const {
  MutexLock lock(mutex_);
  return wal_;
}

std::pair<std::shared_ptr<File>, std::shared_ptr<const ShmView>> DatabaseFiles::share_wal_and_index() const {
  MutexLock lock(mutex_);
  return {wal_, index_};
}

void DatabaseFiles::set_database(std::shared_ptr<File> file) {
  has_database_ = file != nullptr;
  database_ = std::move(file);
}

void DatabaseFiles::set_wal(std::shared_ptr<File> wal) {
  {
    MutexLock lock(mutex_);
    wal_ = std::move(wal);
  }
  cancel_closing();
}

void DatabaseFiles::set_index(std::shared_ptr<const ShmView> index) {
  MutexLock lock(mutex_);
  index_ = std::move(index);
}

void DatabaseFiles::set_shm_state(ShmState next) {
  CHECK(next != ShmState::closing || shm_state() == ShmState::present);
  shm_state_.store(next);
  ++shm_generation_;
  set_index(nullptr);
}

void DatabaseFiles::cancel_closing() {
  if (shm_state() == ShmState::closing) set_shm_state(ShmState::absent);
}

Liveness DatabaseFiles::liveness() const {
  if (shm_state() != ShmState::present) return Liveness::dead;
  return index_ == nullptr ? Liveness::unknown : index_->liveness();
}

Result<FileHead> DatabaseFiles::read_head() const {
  FileHead head;
  if (database_ == nullptr) return head;
  TRY_ASSIGN(head.file_size, content().size());
  TRY_ASSIGN(head.length, content().read_at(0, head.buffer));
  return head;
}

Result<ByteView> DatabaseFiles::read_page(Pgno pgno, ByteSpan out) const {
  if (database_ == nullptr) return make_error(Errc::not_found, name_ + ": no database file");
  TRY_ASSIGN(const std::size_t n, content().read_at(std::uint64_t{pgno.value() - 1} * out.size(), out));
  std::fill(out.begin() + static_cast<std::ptrdiff_t>(n), out.end(), std::byte{0});
  return ByteView(out);
}

}  // namespace sluice::storage
