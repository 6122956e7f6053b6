// A database's wal-index on the plain path. Stores go through WalIndexProcess, which maps the mount. The
// header and checkpoint info are read with pread through the mount. Page numbers and hash tables come from a
// private copy, since only Sluice writes them on a replica.
#pragma once

#include "storage/wal/live_index.h"
#include "storage/wal/wal_index_process.h"

namespace sluice::storage {

class RemoteWalIndex final : public LiveIndex {
 public:
  RemoteWalIndex(LiveFiles& files, WalIndexProcess& helper)
      : LiveIndex(files), helper_(helper), id_(helper.add(files.mount_shm())) {}
  ~RemoteWalIndex() override { helper_.remove(id_); }

  Result<void> reserve(std::uint32_t last_frame) override;
  Result<void> reload() override;
  Result<sqlite::HeaderState> read_header(sqlite::WalIndexHeader& out) const override;
  Result<sqlite::CheckpointInfo> checkpoint_info() const override;
  Result<void> publish(std::uint32_t first, std::span<const std::uint32_t> pages,
                       const sqlite::WalIndexHeader& header, std::span<const IndexStore> stores) override;
  Result<void> store(std::span<const IndexStore> stores) override { return helper_.store(id_, stores); }
  Result<void> erase_header() override { return helper_.erase_header(id_); }

 private:
  Result<void> load(std::size_t from, std::size_t to);

  WalIndexProcess& helper_;
  const std::uint32_t id_;
};

}  // namespace sluice::storage
