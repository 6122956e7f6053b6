#include "backup/archive/discarded_points.h"

#include "base/parallel.h"
#include "storage/lineage.h"

namespace sluice::backup {
namespace {

constexpr std::size_t kHexDigits = 16;
constexpr std::uint64_t kMaxNameBytes = 4096;

std::string kept_directory() {
  return kInternalDirectory + "kept/";
}

}  // namespace

Result<void> add_discarded_point(ObjectStore& store, const DiscardedPoint& point) {
  const std::string key = kept_directory() + to_hex(static_cast<std::uint64_t>(point.timestamp_ms)) + "-" +
                          to_hex(storage::log_key(point.database).value());
  const Result<void> written = store.put(key, as_bytes(point.database), point.timestamp_ms, IfExists::fail);
  return written.has_error() && written.error().code == Errc::exists ? Result<void>() : written;
}

Result<std::vector<DiscardedPoint>> read_discarded_points(ObjectStore& store, std::int64_t oldest_ms) {
  TRY_ASSIGN(const auto objects, store.list(kept_directory(), ""));
  std::vector<DiscardedPoint> points(objects.size());
  TRY(for_each_in_parallel(objects.size(), [&](std::size_t i) -> Result<void> {
    const ObjectInfo& object = objects[i];
    const auto time = parse_hex(std::string_view(object.key).substr(kept_directory().size(), kHexDigits));
    if (!time || object.size == 0 || object.size > kMaxNameBytes) return {};
    if (object.stored_ms < oldest_ms) return store.remove({object.key});
    Bytes name(object.size);
    TRY(store.read(object.key, 0, name));
    points[i] = {std::string(as_text(name)), static_cast<std::int64_t>(*time), object.stored_ms};
    return {};
  }));
  std::erase_if(points, [](const DiscardedPoint& point) { return point.database.empty(); });
  return points;
}

}  // namespace sluice::backup
