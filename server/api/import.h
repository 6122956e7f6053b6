#pragma once

#include "backup/archive/database_point.h"
#include "server/api/api.h"

namespace sluice::server {

struct DatabaseImport {
  std::string name;
  std::string source;  ///< the file with the new content
  bool replaces = false;
  bool force = false;       ///< also replace a database that the node withholds
  bool is_private = false;  ///< a new database has the mode 0600 at first
  /// For a new database. Its new directories become private to that owner.
  std::optional<backup::Attributes> attributes{};
};

/// On the primary, replaces or creates a database in one transaction, and captures that. Does not check the
/// content. Blocks.
Result<void> import_database(ApiNode& node, ApiRole& role, const DatabaseImport& import,
                             const std::function<bool()>& cancelled);

}  // namespace sluice::server
