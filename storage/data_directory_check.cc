#include "storage/data_directory_check.h"

#include <algorithm>
#include <array>

#include "base/confined.h"

namespace sluice::storage {
namespace {

// A node creates its lock file after its directories, and before any other file.
bool is_data_directory(const std::string& path) {
  const auto has = [&](const char* name) {
    struct stat st{};
    return confined::stat(confined::absolute(path + name), st) == 0;
  };
  return has("/node.json") || (has("/lock") && has("/checksums"));
}

// A new volume may contain lost+found and hidden entries, an operator may prepare fs/, and an interrupted
// first start leaves empty directories.
bool may_precede_first_start(FileSystem& fs, const std::string& path, const DirEntry& entry) {
  if (entry.name.starts_with('.') || entry.name == "lost+found" || entry.name == "fs") return true;
  constexpr std::array kCreatedEmpty{"log", "checksums", "tmp", "state", "install"};
  if (entry.name.starts_with("recovered-from")) return true;  // `sluice protect` writes it
  if (std::ranges::find(kCreatedEmpty, entry.name) == kCreatedEmpty.end()) return false;
  if (!entry.is_directory) return true;  // Store::open() refuses it with a more specific message
  const auto content = fs.list(path + "/" + entry.name);
  return content.has_value() && content->empty();
}

}  // namespace

Result<void> check_data_directory(FileSystem& fs, const std::string& path) {
  for (std::string inner = path; inner.size() > 1; inner = parent_directory(inner)) {
    if (!inner.ends_with("/fs") || !is_data_directory(parent_directory(inner))) continue;
    return make_error(
        Errc::invalid_argument,
        fmt::format("{} is inside the data directory {}; give --data that directory, or a new one", path,
                    parent_directory(inner)));
  }
  if (is_data_directory(path)) return {};
  TRY_ASSIGN(const auto entries, fs.list(path));
  for (const DirEntry& entry : entries) {
    if (may_precede_first_start(fs, path, entry)) continue;
    return make_error(
        Errc::invalid_argument,
        fmt::format("{0} contains '{1}' and is not a Sluice data directory; give --data a new or "
                    "empty directory, such as {0}/sluice",
                    path, entry.name));
  }
  return {};
}

}  // namespace sluice::storage
