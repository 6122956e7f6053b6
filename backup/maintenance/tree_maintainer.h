#pragma once

#include <functional>
#include <span>

#include "backup/archive/history.h"
#include "backup/archive/tree.h"
#include "base/clock.h"

namespace sluice::backup {

/// Compacts and expires the ordinary files in a backup (decision 0047). It shares no state with the uploader,
/// and what it writes follows from the uploads alone, so a former primary that still runs it does no harm
/// (I15). It leaves a backup alone whose latest point is from another cluster.
///
/// The functions block on the store. compact() and expire() may run at the same time, each on one thread.
class TreeMaintainer {
 public:
  /// compact() has work after this many new points.
  static constexpr std::uint64_t kPointsPerMerge = 16;

  /// The references outlive it. `find_needs` returns what the restore points need of the files, without
  /// blocking.
  TreeMaintainer(ObjectStore& remote, const Policy& policy, Clock& clock, std::uint64_t cluster,
                 std::function<Needs()> find_needs)
      : remote_(remote),
        policy_(policy),
        clock_(clock),
        cluster_(cluster),
        find_needs_(std::move(find_needs)) {}

  /// Merges the latest points of `generation`, and writes a snapshot if one is due. Errc::corrupt names
  /// damage that only a new generation can bypass.
  Result<void> compact(std::uint64_t generation);
  /// Removes what no restore point needs.
  /// Returns false if nothing can expire before the next point.
  Result<bool> expire();

 private:
  Result<bool> is_own(const PointObjects& listed);
  Result<void> do_due_work(std::uint64_t generation);
  bool is_snapshot_due(const PointObject& beginning, const PointObjects& changes) const;
  Result<void> merge(std::span<const PointObject> run);
  Result<std::uint64_t> write_snapshot();
  Result<void> repack(Tree& tree, std::uint64_t first_use, double least_use,
                      const std::map<PackId, std::uint64_t>& fixed = {});
  Result<Points> read_all(std::span<const PointObject> run);
  Result<bool> expire_listed(PointObjects listed, const Needs& needs);
  Result<std::optional<PointObject>> find_oldest_needed(const PointObjects& listed, const Needs& needs);
  Result<void> remove_before(const PointObject& oldest, const Needs& needs, PointObjects& listed);
  Result<bool> keep(const std::set<std::uint64_t>& versions, const Needs& needs, const Tree& latest,
                    std::uint64_t first_use, const PointObject& object);

  ObjectStore& remote_;
  const Policy& policy_;
  Clock& clock_;
  const std::uint64_t cluster_;
  const std::function<Needs()> find_needs_;
  PointObject beginning_;  ///< the latest complete object that compact() has seen
};

}  // namespace sluice::backup
