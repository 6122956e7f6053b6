// The object with which a primary shows that it still writes the backup, and what it has written
// (docs/internals/formats.md). Without it, a follower could not tell idle databases from a primary that has
// stopped.
#pragma once

#include <optional>

#include "backup/archive/inventory.h"
#include "backup/archive/policy.h"
#include "backup/store/object_store.h"
#include "base/watermark.h"

namespace sluice::backup {

inline std::string heartbeat_key() {
  return kInternalDirectory + "heartbeat";
}

struct Heartbeat {
  std::int64_t time_ms = 0;      ///< by the primary's clock
  std::int64_t interval_ms = 0;  ///< until the next heartbeat
  std::int64_t lag_ms = 0;       ///< BackupStatus::lag_ms at that time
  Inventory inventory{};
  /// Names the primary. The objects before this heartbeat have all that it covers, which may be nothing.
  BarrierToken barrier{};
};

Result<void> write_heartbeat(ObjectStore& store, const Heartbeat& heartbeat);
/// Takes one request, or two with thousands of databases. nullopt if the object is missing or damaged.
Result<std::optional<Heartbeat>> read_heartbeat(ObjectStore& store);
/// The inventory of the heartbeat; empty if that is missing or damaged, or needs another key.
Result<Inventory> read_inventory(ObjectStore& store);

}  // namespace sluice::backup
