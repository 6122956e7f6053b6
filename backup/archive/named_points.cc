#include "backup/archive/named_points.h"

#include <algorithm>

namespace sluice::backup {
namespace {

const std::string kMarkerDirectory = kInternalDirectory + "named/";

std::string marker_key(const NamedPoint& point) {
  return kMarkerDirectory + to_hex(static_cast<std::uint64_t>(point.time_ms)) + "-" + point.name;
}

Result<std::vector<ObjectInfo>> list_if_present(ObjectStore& store, const std::string& directory) {
  auto objects = store.list(directory, "");
  if (objects.has_error() && objects.error().code == Errc::not_found) return std::vector<ObjectInfo>();
  return objects;
}

}  // namespace

std::string named_point_directory(const std::string& name) {
  return kCopiesDirectory + name;
}

Result<std::vector<NamedPoint>> list_named_points(ObjectStore& store) {
  constexpr std::size_t kTimeDigits = 16;
  TRY_ASSIGN(const auto markers, list_if_present(store, kMarkerDirectory));
  std::vector<NamedPoint> points;
  for (const ObjectInfo& marker : markers) {
    const std::string name = marker.key.substr(kMarkerDirectory.size());
    if (const auto time = parse_hex(name.substr(0, kTimeDigits)); time && name.size() > kTimeDigits + 1)
      points.push_back({name.substr(kTimeDigits + 1), static_cast<std::int64_t>(*time)});
  }
  std::ranges::sort(points, {}, &NamedPoint::time_ms);
  return points;
}

Result<bool> remove_named_point(ObjectStore& store, const std::string& name) {
  TRY_ASSIGN(const auto points, list_named_points(store));
  const auto listed = std::ranges::find(points, name, &NamedPoint::name);
  if (listed != points.end()) TRY(store.remove({marker_key(*listed)}));
  TRY_ASSIGN(const auto objects, list_if_present(store, named_point_directory(name) + "/"));
  std::vector<std::string> keys;
  for (const ObjectInfo& object : objects) keys.push_back(object.key);
  if (!keys.empty()) TRY(store.remove(keys));
  return listed != points.end() || !keys.empty();
}

}  // namespace sluice::backup
