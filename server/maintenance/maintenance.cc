#include "server/maintenance/maintenance.h"

#include "base/log.h"

namespace sluice::server {

void maintain_databases(storage::Store& store, storage::Database::Checkpoint checkpoint) {
  for (const auto& database : store.list()) {
    const auto done = database->maintain(store.options().retention, checkpoint);
    if (done.has_error()) LOG_ERROR("{}: maintenance failed: {}", database->name(), done.error().to_string());
  }
  if (const Result<void> expired = store.expire_deleted(); expired.has_error())
    LOG_ERROR("cannot remove the logs of deleted databases: {}", expired.error().to_string());
}

}  // namespace sluice::server
