// The record of a backup's owner (docs/internals/backup.md#the-owner). Claims are numbered objects, and the
// highest number counts.
#pragma once

#include <sys/types.h>

#include "backup/store/object_store.h"
#include "storage/types/ids.h"

namespace sluice::backup {

/// A process that wants to write a backup.
struct Claimant {
  std::string host{};
  pid_t process = 0;  ///< lasts as long as the node, also through hot restarts
  std::int64_t heartbeat_interval_ms = 0;
  bool is_elected = false;
  std::string lease{};  ///< the place of its lease, if that is in a bucket and therefore unique
};

struct Claim {
  std::uint64_t number = 0;
  NodeId node{};  ///< 0 if the backup has no owner, or the claim cannot be read
  Claimant claimant{};
  std::string process_space{};  ///< see own_process_space()
  // The term. All are 0 for a node that does not lead yet.
  std::uint64_t cluster = 0;
  Epoch epoch{};
  std::uint32_t epoch_id = 0;
  bool is_released = false;                      ///< the owner has uploaded everything, and stopped
  std::vector<std::uint64_t> former_clusters{};  ///< of the earlier claims, the latest last
};

/// Equal for two processes only if a process ID means the same to both.
std::string own_process_space();

// These functions block on the store.
/// The highest number, or 0. Takes one request.
Result<std::uint64_t> latest_claim(ObjectStore& store);
Result<Claim> read_claim(ObjectStore& store);
/// Errc::exists if another claim has that number or a higher one. Removes the earlier ones.
Result<void> write_claim(ObjectStore& store, const Claim& claim, std::int64_t now_ms);
/// The store's time of the last claim or heartbeat, subtracted from its present time.
Result<std::int64_t> read_silence_ms(ObjectStore& store);

}  // namespace sluice::backup
