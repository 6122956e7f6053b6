#include "storage/tree/own_versions.h"

#include "storage/tree/manifest/manifest.h"

namespace sluice::storage {

bool is_rival(Store& store, const FileTable::View& own, const FileVersion& arriving) {
  // An empty version has no bytes that could stand in for the modification.
  if (own.edit != Edit::modification || !own.needs_publication(false) || arriving.size == 0) return false;
  for (const std::string& name : own.names) {
    const FileVersion listed = store.manifest().find(name).file;
    if (listed.id != own.version.id) continue;
    // Only the name or the attributes are new. An unconfirmed version may never have reached this primary.
    if (!listed.is_unconfirmed() && listed.has_same_content(arriving)) return false;
    return arriving.author != store.node_id();
  }
  return false;  // the same update has accepted the version, and has moved the listed name
}

}  // namespace sluice::storage
