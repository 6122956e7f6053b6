#include "storage/recovery/missing_databases.h"

#include <sstream>

#include "base/log.h"
#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {
namespace {

// Each name ends with a zero byte.
Result<std::vector<std::string>> read_missing_databases(const Store& store) {
  std::vector<std::string> names;
  const auto content = read_file(store.fs(), store.markers().path(Marker::missing, ""), kMaxManifestBytes);
  if (content.has_error() && content.error().code == Errc::not_found) return names;
  TRY(content);
  std::istringstream text{std::string(as_text(*content))};
  for (std::string name; std::getline(text, name, '\0');) names.push_back(name);
  return names;
}

bool has_arrived(const Store& store, const std::string& name) {
  if (const auto database = store.find(name); database != nullptr && database->pos().txid != Txid(0))
    return true;
  // A recovery has put the database or its placeholder there. A client can only have left an empty file.
  const auto st = store.stat(name);
  return st && (!S_ISREG(st->st_mode) || st->st_size != 0);
}

}  // namespace

Result<void> set_missing_databases(const Store& store, const std::vector<std::string>& names) {
  std::string text;
  for (const std::string& name : names) text += name + '\0';
  return text.empty() ? store.markers().remove(Marker::missing, "")
                      : store.markers().write(Marker::missing, "", as_bytes(text));
}

Result<void> add_missing_databases(const Store& store, const std::vector<std::string>& names) {
  if (names.empty()) return {};
  TRY_ASSIGN(std::vector<std::string> all, read_missing_databases(store));
  all.insert(all.end(), names.begin(), names.end());
  return set_missing_databases(store, all);
}

Result<void> check_has_all_databases(const Store& store) {
  TRY_ASSIGN(const std::vector<std::string> names, read_missing_databases(store));
  for (const std::string& name : names)
    if (!has_arrived(store, name))
      return make_error(Errc::position, "this node lacks " + name +
                                            "; start the other member, or go on without that database with "
                                            "`sluice cluster promote --force`");
  return {};
}

Result<void> withhold_missing_databases(Store& store) {
  TRY_ASSIGN(const std::vector<std::string> names, read_missing_databases(store));
  for (const std::string& name : names) {
    if (check_database_name(name).has_error() || store.is_damaged(name) || has_arrived(store, name)) continue;
    LOG_ERROR("{}: this node becomes the primary without it, and withholds the name", name);
    TRY(store.withhold(name));
  }
  return set_missing_databases(store, {});
}

}  // namespace sluice::storage
