#include "storage/walk_tree.h"

#include <cerrno>

#include "storage/tree/manifest/manifest_format.h"

namespace sluice::storage {

bool is_out_of_reach(const Error& error) {
  return error.sys_errno == ENOENT || error.sys_errno == ENOTDIR || error.sys_errno == EACCES;
}

Result<void> walk_tree(FileSystem& fs, const std::string& tree,
                       FunctionRef<Result<void>(const std::string& path)> visit) {
  std::vector<std::string> prefixes(1);
  while (!prefixes.empty()) {
    const std::string prefix = std::move(prefixes.back());
    prefixes.pop_back();
    const auto entries = fs.list(tree + "/" + prefix);
    if (entries.has_error()) {
      if (!prefix.empty() && is_out_of_reach(entries.error())) continue;
      return entries.error();
    }
    for (const DirEntry& entry : *entries) {
      const std::string path = prefix + entry.name;
      if (!entry.is_directory) {
        TRY(visit(path));
      } else if (path.size() < kMaxManifestPath) {
        prefixes.push_back(path + "/");
      }
    }
  }
  return {};
}

}  // namespace sluice::storage
