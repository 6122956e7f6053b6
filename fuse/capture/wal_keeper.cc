#include "fuse/capture/wal_keeper.h"

#include <fcntl.h>

#include <utility>

#include "storage/replica/placement.h"
#include "storage/sqlite/wal_index.h"
#include "storage/wal/fresh_wal.h"

namespace sluice::fuse {
namespace {

bool is_locked_exclusively(const UniqueFd& database) {
  struct flock lock {};
  lock.l_type = F_RDLCK;
  lock.l_whence = SEEK_SET;
  lock.l_start = static_cast<off_t>(sqlite::kSharedFirst);
  lock.l_len = 1;
  return ::fcntl(database.get(), F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

}  // namespace

UniqueFd WalKeeper::open_if_exclusive() const {
  storage::MountAccess* access = context_.access.load();
  if (access == nullptr) return UniqueFd();
  auto file = access->open(database_.name(), O_RDONLY);
  return file.has_value() && is_locked_exclusively(*file) ? std::move(*file) : UniqueFd();
}

// The rename is atomic, so a WAL exists at every point at which this process can die.
Result<void> WalKeeper::replace(UniqueFd database) {
  const storage::apply::Placement placement{context_.store, nullptr};
  TRY(placement.reset_wal_only(database_.name(), database_.page_size()));
  MutexLock lock(mutex_);
  std::swap(probe_, database);
  return {};
}

Result<void> WalKeeper::reset() const {
  const std::string path = context_.store.backing_path(database_.name()) + "-wal";
  TRY_ASSIGN(const auto wal, context_.store.fs().open(path, {.write = true}));
  TRY(wal->write_at(0, storage::apply::make_idle_wal_header(database_.page_size()).bytes));
  return wal->truncate(sqlite::kWalHeaderSize);
}

// Every other connection looks for the WAL while it holds only SHARED, before it can take EXCLUSIVE.
bool WalKeeper::is_hidden() {
  UniqueFd unused;  // closed after the unlock
  MutexLock lock(mutex_);
  if (probe_ && !is_locked_exclusively(probe_)) std::swap(probe_, unused);
  return static_cast<bool>(probe_);
}

void WalKeeper::reveal() {
  UniqueFd unused;
  MutexLock lock(mutex_);
  std::swap(probe_, unused);
}

}  // namespace sluice::fuse
