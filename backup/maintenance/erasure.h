// Removes the bytes of deleted files from the packs that other files keep alive.
#pragma once

#include "backup/archive/tree.h"

namespace sluice::backup {

/// The bytes of each pack that are still needed.
class PackUse {
 public:
  void add(const Extents& extents);
  void add(const Contents& contents);
  bool contains(const PackId& pack) const { return ranges_.contains(pack); }
  /// Of a pack that it contains.
  const storage::ByteRanges& of(const PackId& pack) const { return ranges_.at(pack); }

 private:
  std::map<PackId, storage::ByteRanges> ranges_;
};

/// Replaces each of `packs`, which are given with their sizes, by a copy that has zeros in place of the bytes
/// that `used` lacks. All offsets stay, so neither a point nor a running reader notices. It skips the packs
/// in which nothing has died since the last call, and damaged ones.
///
/// An erased byte is as final as a removed object. So before the first change, it also spares the bytes of
/// each of the `versions` of the files, and does nothing if it cannot read them all. Blocks on the store.
Result<void> erase_unused_bytes(ObjectStore& store, const std::map<PackId, std::uint64_t>& packs,
                                PackUse used, const std::set<std::uint64_t>& versions, std::int64_t now_ms);

}  // namespace sluice::backup
