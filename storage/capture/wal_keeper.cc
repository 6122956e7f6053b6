#include "storage/capture/wal_keeper.h"

#include <fcntl.h>

#include <utility>

#include "storage/capture/shm_view.h"
#include "storage/sqlite/wal_index.h"
#include "storage/tree/placement.h"
#include "storage/wal/fresh_wal.h"

namespace sluice::storage {

UniqueFd WalKeeper::open_if_exclusive() const {
  MountAccess* access = context_.access.load();
  if (access == nullptr) return UniqueFd();
  auto file = access->open_for_locks(database_.name(), O_RDONLY);
  return file.has_value() && is_write_locked(file->get(), sqlite::kSharedFirst, 1) ? std::move(*file)
                                                                                   : UniqueFd();
}

// The rename is atomic, so a WAL exists at every point at which this process can die.
Result<void> WalKeeper::replace(UniqueFd database) {
  const Placement placement{context_.store, nullptr};
  TRY(placement.reset_wal_only(database_.name(), database_.page_size()));
  MutexLock lock(mutex_);
  std::swap(probe_, database);
  return {};
}

Result<void> WalKeeper::reset() const {
  const std::string path = context_.store.backing_path(database_.name()) + "-wal";
  TRY_ASSIGN(const auto wal, context_.store.fs().open(path, {.write = true}));
  TRY(wal->write_at(0, make_idle_wal_header(database_.page_size()).bytes));
  return wal->truncate(sqlite::kWalHeaderSize);
}

// Every other connection looks for the WAL while it holds only SHARED, before it can take EXCLUSIVE.
bool WalKeeper::is_hidden() {
  UniqueFd unused;  // closed after the unlock
  MutexLock lock(mutex_);
  if (probe_ && !is_write_locked(probe_.get(), sqlite::kSharedFirst, 1)) std::swap(probe_, unused);
  return static_cast<bool>(probe_);
}

void WalKeeper::reveal() {
  UniqueFd unused;
  MutexLock lock(mutex_);
  std::swap(probe_, unused);
}

}  // namespace sluice::storage
