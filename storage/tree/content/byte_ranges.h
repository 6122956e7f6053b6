#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <vector>

namespace sluice::storage {

/// The bytes of a file from `begin` up to, but without, `end`.
struct ByteRange {
  std::uint64_t begin = 0;
  std::uint64_t end = 0;

  bool empty() const { return begin >= end; }
  std::uint64_t size() const { return empty() ? 0 : end - begin; }
  ByteRange within(const ByteRange& other) const {
    return {std::max(begin, other.begin), std::min(end, other.end)};
  }
  bool operator==(const ByteRange&) const = default;
};
/// As ByteRange::end, it stands for the end of any file.
inline constexpr std::uint64_t kEndOfFile = INT64_MAX;

/// A set of bytes. Ranges that touch are merged. Not thread-safe.
class ByteRanges {
 public:
  void add(ByteRange range) {
    if (range.empty()) return;
    auto it = ends_.lower_bound(range.begin);
    for (; it != ends_.end() && it->second <= range.end; it = ends_.erase(it))
      range = {std::min(range.begin, it->second), std::max(range.end, it->first)};
    ends_.emplace_hint(it, range.end, range.begin);
  }
  /// The parts of `range` that are in the set, in order.
  std::vector<ByteRange> within(const ByteRange& range) const {
    std::vector<ByteRange> parts;
    for (auto it = ends_.upper_bound(range.begin);
         !range.empty() && it != ends_.end() && it->second < range.end; ++it)
      parts.push_back(range.within({it->second, it->first}));
    return parts;
  }
  bool overlaps(const ByteRange& range) const {
    const auto it = ends_.upper_bound(range.begin);
    return !range.empty() && it != ends_.end() && it->second < range.end;
  }
  std::vector<ByteRange> all() const { return within({0, UINT64_MAX}); }
  /// The longest beginning of `range` that is either wholly in the set, or wholly outside. The flag says
  /// which.
  std::pair<ByteRange, bool> first_part(const ByteRange& range) const {
    const auto it = ends_.upper_bound(range.begin);
    if (it == ends_.end()) return {range, false};
    const bool is_inside = it->second <= range.begin;
    return {{range.begin, std::min(range.end, is_inside ? it->first : it->second)}, is_inside};
  }

 private:
  std::map<std::uint64_t, std::uint64_t> ends_;  ///< the beginning of each range, by its end
};

}  // namespace sluice::storage
