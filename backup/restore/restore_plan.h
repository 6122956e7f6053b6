#pragma once

#include <map>
#include <variant>
#include <vector>

#include "backup/archive/archive.h"

namespace sluice::backup {

/// The error of a time that retention has passed.
inline constexpr Errc kExpired = Errc::too_large;

struct Latest {};
/// The last restore point that is not after this time.
struct AtTime {
  std::int64_t timestamp_ms = 0;
  /// The TXIDs that come into question. `first`, unless it is 0, is known not to be after the time.
  Txid first{};
  Txid last{UINT64_MAX};
  std::int64_t not_before_ms = 0;  ///< after `first`, an earlier time comes from a wrong clock
};
/// A TXID that a restore point has, so that its absence is damage.
struct Recorded {
  Txid txid;
};
using Target = std::variant<Latest, AtTime, Txid, Recorded>;

struct RestorePlan {
  DatabasePoint point;
  /// To apply in order. Objects with another page size than the point's are superseded by later ones. Empty
  /// for a deletion whose content has expired.
  std::vector<Object> objects;

  std::uint64_t download_bytes() const;
};

/// A target's point, or why the backup does not have it.
struct PointOrReason {
  std::optional<DatabasePoint> point;
  Errc reason = Errc::internal;  ///< if there is no point; see RestorePlanner::plan()
};

/// Chooses the objects for a restore, and avoids those that turn out to be damaged. Not thread-safe.
class RestorePlanner {
 public:
  RestorePlanner(Archive archive, Target target) : archive_(std::move(archive)), target_(target) {}

  /// Lists the backup and plans. Never gives an earlier state because objects are missing or corrupt.
  ///   Errc::not_found         the backup has no objects, and none is recorded
  ///   Errc::position          the target is before the database's first upload, or is not a restore point
  ///   kExpired                the target is older than the oldest remaining point
  ///   Errc::corrupt           a missing or corrupt object makes the target unreachable
  Result<RestorePlan> plan();
  /// The point of plan(). Fails unless it has that point, or one of the errors above as the reason.
  Result<PointOrReason> find_point();
  /// Reports that reading `object` of the last plan failed. Returns `error` unless another plan may succeed.
  /// Retention may have removed a missing object just now, so only a corrupt one counts as damage.
  Result<void> report(const Object& object, const Error& error);

  /// The errors of the corrupt objects so far.
  const std::vector<Error>& damage() const { return damage_; }

 private:
  Result<RestorePlan> plan_once();
  Result<Txid> find_time(const Catalog& catalog, const AtTime& time);
  Result<void> check_next_is_present(const Catalog& catalog, Txid txid) const;
  Result<DatabasePoint> read_point(const Object& object);
  Error unreachable(const Catalog& catalog, Txid txid) const;
  /// `reached` is the last restorable point, or 0.
  Error damage_after(Txid reached) const;

  const Archive archive_;
  Target target_;
  std::map<Object, DatabasePoint> points_;  ///< the headers that have been read
  std::vector<Object> corrupt_;
  std::vector<Error> damage_;
  int failures_ = 0;
};

}  // namespace sluice::backup
