#include "csi/driver.h"

#include <algorithm>
#include <array>

#include "base/log.h"
#include "base/os.h"

namespace sluice::csi {

// realpath(3) only calls readlink(2), which sends no request to a file system that is mounted at `path`.
Result<std::string> pod_directory(const std::string& pods, const std::string& path) {
  const std::size_t end = path.find('/', pods.size());
  const bool is_normal = std::ranges::none_of(std::array{"//", "/./", "/../"}, [&](const char* part) {
    return (path + "/").find(part) != path.npos;
  });
  if (!path.starts_with(pods) || end == path.npos || !is_normal ||
      value_or(canonical_path(path), path, "it may not exist yet") != path)
    return make_error(
        Errc::invalid_argument,
        fmt::format("the target path '{}' is not in a pod's directory in {}; check the plugin's "
                    "setting kubeletDir",
                    path, pods));
  return path.substr(0, end + 1);
}

}  // namespace sluice::csi
