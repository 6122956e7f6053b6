// I24: the tree has only names that replication and the backup can carry. check_carried() decides that; the
// other functions apply it to the ways in which a name can appear. Paths are relative to the mount.
//
// Errc::too_large: the name is too long. Errc::no_space: there are too many. Errc::invalid_argument: a store
// refuses one of its characters. Errc::exists: an ordinary file would become the database's side file.
#pragma once

#include <string>
#include <string_view>

#include "storage/store.h"

namespace sluice::storage {

struct CarriedName {
  std::string_view path;
  bool is_database = false;
  std::size_t manifest_bytes = 0;  ///< with this name, or 0 if the manifest does not grow
};
Result<void> check_carried(const CarriedName& name, const StoreOptions& options);

/// For a new file, directory or link. `more_bytes` are those of a link's target, or of an extended attribute.
Result<void> check_new_entry(const Store& store, const std::string& path, std::size_t more_bytes = 0);
/// For a database that has no change log yet.
Result<void> check_new_database(const Store& store, std::string_view name);
/// For a rename of `from` and everything below it. The caller keeps the tree from changing.
Result<void> check_rename(const Store& store, const std::string& from, const std::string& to,
                          bool is_database);
/// For the existing directory `top`, before it becomes a node's tree.
Result<void> check_adopted_tree(const std::string& top, const StoreOptions& options);

}  // namespace sluice::storage
