#include "server/api/import.h"

#include <unistd.h>

#include "base/confined.h"
#include "base/test_hooks.h"
#include "server/maintenance/database_files.h"
#include "storage/sqlite/database_format.h"
#include "storage/tree/name_limits.h"

namespace sluice::server {
namespace {

/// `name` and its directories, as far as they do not exist; `name` comes first.
std::vector<std::string> missing_paths(const storage::Store& store, const std::string& name) {
  std::vector<std::string> missing;
  struct stat st{};
  for (std::string path = name; !path.empty() && confined::stat(store.locate(path), st) == ENOENT;
       path = storage::manifest_parent(path))
    missing.push_back(path);
  return missing;
}

/// It goes through the mount, so that the change is replicated.
Result<void> set_new_attributes(const backup::Attributes& attributes, const std::string& mountpoint,
                                const std::vector<std::string>& created) {
  TRY_ASSIGN(const std::string root, canonical_path(mountpoint));
  for (const std::string& path : created) {
    const confined::Path file = confined::absolute(root + "/" + path);
    int err = confined::chown(file, attributes.uid, attributes.gid);
    if (err == 0 || ::geteuid() != 0)
      err = confined::chmod(file, path == created.front() ? attributes.mode & 0777 : 0700);
    if (err != 0)
      return errno_error("the content is imported, but the permissions of " + path + " are not set", err);
  }
  return {};
}

}  // namespace

Result<void> import_database(ApiNode& node, ApiRole& role, const DatabaseImport& import,
                             const std::function<bool()>& cancelled) {
  const std::string& name = import.name;
  storage::Store& store = node.store();
  if (!store.is_logged(name)) TRY(storage::check_new_database(store, name));
  hold_point("before-import");
  // This deletes a withheld database that has no file on all nodes.
  if (store.is_damaged(name) && import.force && import.replaces) TRY(role.adopt(name));
  const auto existing = store.find(name);
  const bool has_content = existing != nullptr && !existing->deleted();
  TRY_ASSIGN(const bool has_file, store.fs().exists(store.backing_path(name)));
  struct stat st{};
  const bool is_regular = confined::stat_regular(store.locate(name), st) == 0;
  // An application that opened the missing database has left an empty file.
  const bool occupied = has_file && !(is_regular && st.st_size == 0);
  // A file with hard links cannot become a database, and its other names must keep their content.
  if (is_regular && st.st_nlink > 1 && !has_content)
    return make_error(Errc::exists, "'" + name + "' has hard links; remove it, or choose another name");
  if (occupied && existing == nullptr) {
    return make_error(Errc::exists,
                      "'" + name + "' is a file that is not a replicated database; choose another name");
  }
  if ((has_content || occupied) && !import.replaces) {
    return make_error(Errc::exists,
                      fmt::format("the {} '{}' exists already; replace it with --replace (?replace=1)",
                                  has_content ? "database" : "file", name));
  }
  // If capture skips a file with a valid header, its WAL has another page size. The import would apply it.
  if (has_content) ignore_error(role.capture_now(name), "only its report below matters");
  if (store.unreplicated().has(name, storage::Unreplicated::Cause::format)) {
    const auto file = store.fs().open(store.backing_path(name), {});
    if (file.has_value() && sqlite::describe_database(**file, 0).has_value())
      return make_error(Errc::unsupported, name + " is not replicated: " + store.unreplicated().reason(name));
  }
  const std::vector<std::string> created = missing_paths(store, name);
  TRY(restore_in_child(import.source, node.mountpoint(), name, import.is_private, cancelled));
  if (import.attributes) TRY(set_new_attributes(*import.attributes, node.mountpoint(), created));
  return role.capture_now(name);
}

}  // namespace sluice::server
