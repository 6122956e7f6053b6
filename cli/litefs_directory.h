// Reads the data directory of LiteFS 0.5, which keeps a database in dbs/NAME/{database,wal,journal,ltx/}.
#pragma once

#include <string>
#include <vector>

#include "base/temp_file.h"

namespace sluice::cli {

bool is_litefs_directory(const std::string& path);

/// Errc::invalid_argument if `path` is a part of such a directory. SQLite would read the file `database`
/// without its WAL or journal, which LiteFS names differently.
Result<void> check_not_part_of_litefs(const std::string& path);

/// The names of the databases that LiteFS has not deleted, sorted.
Result<std::vector<std::string>> list_litefs_databases(const std::string& directory);

/// Like copy_import_source(), for one of those databases. LiteFS must be stopped, and `directory` writable.
/// Errc::corrupt if the content is not the one that the database's last LTX file announces.
Result<TempFile> copy_litefs_database(const std::string& directory, const std::string& name);

}  // namespace sluice::cli
