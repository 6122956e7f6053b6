// Classifies files by name. Pure functions; the caller checks that the base file exists.
#pragma once

#include <optional>
#include <string_view>

#include "base/bytes.h"
#include "fuse/observer.h"

namespace sluice::fuse {

/// A name that SQLite could have derived from a database's name.
struct SideFile {
  FileKind kind{};
  std::string_view base;  ///< the database's name; never empty
};

/// By name alone: X-journal, X-wal, X-shm, X-mjHHHHHHHHH (nine upper-case hexadecimal digits).
std::optional<SideFile> side_file(std::string_view name);
/// Returns the X of X-pos, or nullopt.
std::optional<std::string_view> position_base(std::string_view name);

/// Path of the database that the file at `path` belongs to; empty for kinds that belong to none (observer.h).
std::string_view database_of(FileKind kind, std::string_view path);
/// Kinds whose writes, truncations and removals go through the observer.
bool is_observed(FileKind kind);
/// True for -wal and -shm, which use passthrough on the native path.
bool is_side_file(FileKind kind);

}  // namespace sluice::fuse
