#include "server/forwarding/replica_databases.h"

#include "base/log.h"
#include "storage/sqlite/journal.h"
#include "storage/tree/manifest/manifest.h"

namespace sluice::server {

bool ReplicaDatabases::has_replicated_directory(const std::string& name) const {
  const std::string directory = storage::manifest_parent(name);
  if (directory.empty() || store_.manifest().find(directory).type == storage::EntryType::directory)
    return true;
  LOG_WARN("{}: its directory exists only on this node; create {} on the primary first", name, directory);
  return false;
}

bool ReplicaDatabases::has_journal_content(const std::string& name) const {
  const auto journal = store_.fs().open(store_.backing_path(name) + "-journal", {});
  if (journal.has_error()) return journal.error().code != Errc::not_found;
  return value_or(sqlite::journal_has_content(**journal), true, "it may have content");
}

}  // namespace sluice::server
