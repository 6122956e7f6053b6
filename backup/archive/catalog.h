#pragma once

#include <set>
#include <tuple>
#include <vector>

#include "storage/types/ids.h"

namespace sluice::backup {

/// Level 0 has one object for each upload. Each of the levels 1 to 3 merges objects of the level below.
inline constexpr int kSnapshotLevel = 9;
/// Has the changes from one kept restore point to the next, and from the last one to the oldest snapshot.
inline constexpr int kKeptLevel = 4;

/// For the whole continuous period, the last restore point of each such interval stays.
inline constexpr std::int64_t kThinnedIntervalMs = 5 * 60'000;

/// An LTX file with the pages that changed in the TXIDs `min` to `max`. If `min` is 1, it has every page.
struct Object {
  int level = 0;
  Txid min;
  Txid max;
  std::uint64_t size = 0;
  std::int64_t stored_ms = 0;      ///< see ObjectInfo
  bool uses_other_layout = false;  ///< it was copied from a bucket to a directory, or the reverse

  /// Orders by `max`, and then puts the most detailed level first.
  bool operator<(const Object& other) const {
    return std::tie(max, level, min) < std::tie(other.max, other.level, other.min);
  }
};

/// The objects of one database's backup. Does no I/O. Value type.
class Catalog {
 public:
  void add(const Object& object) { objects_.insert(object); }
  void remove(const Object& object) { objects_.erase(object); }
  bool contains(const Object& object) const { return objects_.contains(object); }
  bool empty() const { return objects_.empty(); }
  const std::set<Object>& objects() const { return objects_; }

  /// Records that levels 0 and 1 have been thinned out up to `txid`, so that their gaps are no damage.
  void add_thinning_mark(Txid txid) { thinning_marks_.insert(txid); }
  const std::set<Txid>& thinning_marks() const { return thinning_marks_; }
  Txid thinned() const { return thinning_marks_.empty() ? Txid(0) : *thinning_marks_.rbegin(); }

  /// The highest TXID; 0 if there are no objects.
  Txid head() const { return empty() ? Txid(0) : objects_.rbegin()->max; }
  /// The objects of one level, oldest first.
  std::vector<Object> level(int number) const;
  /// For each TXID at which an object ends, the most detailed such object. Oldest first.
  std::vector<Object> points() const;
  /// The subset of points() that plan() can reach.
  std::vector<Object> restorable_points() const;
  /// The fewest objects that, applied in order, give the state at `txid`. Empty if an object is missing. If
  /// `from` is not 0, they lead on from that state, and none of them has every page.
  std::vector<Object> plan(Txid txid, Txid from = Txid(0)) const;

 private:
  std::set<Object> objects_;
  std::set<Txid> thinning_marks_;
};

}  // namespace sluice::backup
