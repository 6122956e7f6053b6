#include "storage/capture/wal_seal.h"

#include "storage/sqlite/wal_reader.h"

namespace sluice::storage {

std::optional<WalSeal::Stamp> WalSeal::read_stamp() const {
  struct stat st{};
  const int err = confined::stat_regular(context_.store.locate(files_.name() + "-wal"), st);
  if (err == ENOENT || (err == 0 && std::cmp_less_equal(st.st_size, sqlite::kWalHeaderSize))) return Stamp();
  const auto wal = files_.open("-wal");
  if (err != 0 || wal.has_error() || *wal == nullptr) return std::nullopt;
  const auto header = sqlite::read_wal_header(**wal);
  if (header.has_value()) return Stamp{st.st_size, header->salts, {st.st_mtim.tv_sec, st.st_mtim.tv_nsec}};
  const bool is_ignored = header.error().code == Errc::corrupt || header.error().code == Errc::not_found;
  return is_ignored ? std::optional(Stamp()) : std::nullopt;  // by SQLite
}

// An open counts before the mount reports it, and its client can write only afterwards.
void WalSeal::renew() {
  MutexLock lock(mutex_);
  sealed_ = context_.is_closed(files_.name() + "-wal") ? read_stamp() : std::nullopt;
}

WalSeal::Finding WalSeal::examine() const {
  MutexLock lock(mutex_);
  if (!sealed_) return Finding::intact;
  const std::optional<Stamp> now = read_stamp();
  if (!now || now->size == 0) return Finding::intact;
  if (now->size != sealed_->size || now->salts != sealed_->salts) return Finding::replaced;
  return now->time == sealed_->time ? Finding::intact : Finding::touched;
}

}  // namespace sluice::storage
