#include "fuse/mount/abandoned_indexes.h"

#include <fcntl.h>
#include <sys/mman.h>

#include "base/log.h"
#include "storage/sqlite/wal_index.h"

namespace sluice::fuse {

void AbandonedIndexes::add(storage::MountAccess& access, const std::string& path) {
  Result<UniqueFd> file = access.open_directly(path, O_RDWR);
  if (file.has_error()) return LOG_WARN("{}; restart the programs that use it", file.error().message);
  files_.push_back(std::move(*file));
}

// A dead mount refuses write(2), so only a mapping reaches the page that the clients share.
void AbandonedIndexes::poison() {
  constexpr std::size_t kSize = sqlite::kWalIndexHeaderSize;
  for (const UniqueFd& file : std::exchange(files_, {})) {
    void* const address = ::mmap(nullptr, kSize, PROT_READ | PROT_WRITE, MAP_SHARED, file.get(), 0);
    if (address == MAP_FAILED) continue;
    const Mapping index(address, kSize);
    // If the kernel has dropped the page, mlock() fails where an access would raise SIGBUS.
    if (::mlock(address, kSize) == 0) sqlite::poison_header(index.data());
  }
}

}  // namespace sluice::fuse
