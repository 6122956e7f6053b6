#include "storage/capture/wal_seal.h"

#include "storage/sqlite/wal_reader.h"

namespace sluice::storage {

WalSeal::Stamp WalSeal::read_stamp() const {
  const std::optional<struct stat> st = context_.store.stat(files_.name() + "-wal");
  if (!st || std::cmp_less_equal(st->st_size, sqlite::kWalHeaderSize)) return {};
  const auto wal = files_.open("-wal");
  if (wal.has_error() || *wal == nullptr) return {};
  const auto header = sqlite::read_wal_header(**wal);
  if (header.has_error()) return {};  // SQLite ignores its frames
  return {st->st_size, header->salts, {st->st_mtim.tv_sec, st->st_mtim.tv_nsec}};
}

// An open counts before the mount reports it, and its client can write only afterwards.
void WalSeal::renew() {
  MutexLock lock(mutex_);
  sealed_ = context_.is_closed(files_.name() + "-wal") ? std::optional(read_stamp()) : std::nullopt;
}

WalSeal::Finding WalSeal::examine() const {
  MutexLock lock(mutex_);
  if (!sealed_) return Finding::intact;
  const Stamp now = read_stamp();
  if (now.size == 0) return Finding::intact;
  if (now.size != sealed_->size || now.salts != sealed_->salts) return Finding::replaced;
  return now.time == sealed_->time ? Finding::intact : Finding::touched;
}

}  // namespace sluice::storage
