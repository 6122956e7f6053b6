// Reads the data directory of LiteFS 0.5, which keeps a database in dbs/NAME/{database,wal,journal}.
#pragma once

#include <string>

#include "base/errors.h"
#include "base/function_ref.h"

namespace sluice::server {

bool is_litefs_directory(const std::string& path);

/// Errc::invalid_argument if `path` is a part of such a directory. SQLite would read the file `database`
/// without its WAL or journal, which LiteFS names differently.
Result<void> check_not_part_of_litefs(const std::string& path);

/// Calls `use` for each database that has content, with a temporary path at which SQLite finds the database
/// together with its WAL or journal. LiteFS must be stopped, and `directory` writable. Continues after an
/// error of one database, and then returns all their messages.
Result<void> for_each_litefs_database(
    const std::string& directory,
    FunctionRef<Result<void>(const std::string& name, const std::string& file)> use);

}  // namespace sluice::server
