#pragma once

#include <set>

#include "replication/database_filter.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::replication {

/// Reduces the manifest updates for a partial replica to its databases and links, and the directories that
/// may lead to them. Not thread-safe.
class ManifestFilter {
 public:
  /// Returns false if nothing is left to send.
  bool apply(const DatabaseFilter& databases, storage::ManifestUpdate& update) {
    if (!databases.is_partial()) return true;
    if (update.complete) sent_.clear();
    update.version = {};  // an election must never prefer an incomplete manifest
    std::erase_if(update.former, [&databases](const auto& former) {
      return former.second.type != storage::EntryType::database ||
             !databases.matches(storage::former_path(former.first));
    });
    for (auto it = update.entries.begin(); it != update.entries.end();) {
      auto& [path, entry] = *it;
      const bool is_directory = entry.type == storage::EntryType::directory;
      if (entry.type != storage::EntryType::absent &&
          (is_directory ? databases.may_match_below(path) : databases.matches(path))) {
        sent_.insert(path);
      } else if (sent_.erase(path) != 0) {
        entry = {};
      } else {
        it = update.entries.erase(it);
        continue;
      }
      ++it;
    }
    // I13: the replica must know that a database is being replaced, but not by which.
    std::erase_if(update.renames, [&databases](const auto& rename) { return !databases.matches(rename.to); });
    for (storage::Rename& rename : update.renames)
      if (!databases.matches(rename.from)) rename.from.clear();
    return update.complete || !update.entries.empty() || !update.renames.empty() || !update.former.empty();
  }

 private:
  std::set<std::string> sent_;  ///< the paths that the replica knows, so that removals reveal no others
};

}  // namespace sluice::replication
