#pragma once

#include <array>
#include <optional>
#include <vector>

#include "backup/archive/archive.h"
#include "backup/maintenance/retention.h"
#include "backup/restore/checked_copy.h"
#include "base/clock.h"

namespace sluice::backup {

/// Compacts, snapshots, thins out, expires and verifies the backup of one database. Every object that it
/// writes follows from the uploads alone, so a former primary that still runs it does no harm (I15). Not
/// thread-safe.
class Maintainer {
 public:
  /// Returns what the restore points need of a backup that ends with `head`. Does not block.
  using FindNeeds = std::function<Needs(const DatabasePoint& head)>;

  /// `clock` outlives it.
  Maintainer(Archive archive, const Policy& policy, Clock& clock, FindNeeds find_needs)
      : archive_(std::move(archive)), policy_(policy), clock_(clock), find_needs_(std::move(find_needs)) {}

  /// Does the work that is due. Returns the wall time at which more is due without a new upload or
  /// other Needs, or kNever.
  /// Errc::corrupt names damage that only a new snapshot from the database can bypass.
  /// If `appended` continues the uploads that it knows, it does not list the store for further ones.
  Result<std::int64_t> run(const std::vector<Object>& appended = {});
  /// The number of objects that it keeps in memory.
  std::size_t known_objects() const { return catalog_.objects().size(); }
  /// The objects that a restore of the latest state reads; none if the backup is empty or damaged.
  Result<std::vector<Object>> plan_latest();
  /// Restores the latest state, compares it with the recorded checksum, and runs `check`. Errc::corrupt names
  /// damaged objects. Errc::not_found if there is no backup.
  Result<DatabasePoint> verify(const std::function<bool()>& cancelled, const FileCheck& check = {}) const;

 private:
  Result<void> load_all();
  Result<void> load_uploads(const std::vector<Object>& appended);
  Result<void> load_head();
  Result<void> do_due_work();
  Result<void> merge_due_objects();
  Txid settled(int level) const;
  std::vector<Object> pending(int level) const;
  std::int64_t compaction_due_ms(int level) const;
  Result<void> compact(int level);
  Result<void> merge_run(int level, const std::vector<Object>& run);
  std::int64_t snapshot_due_ms() const;
  Result<void> snapshot();
  Result<void> add(Result<Object> written);
  Result<void> remove_merged_uploads();
  Result<void> expire();
  Result<std::optional<Object>> keep(Txid txid, Txid previous);
  Result<Object> merge_all(int level, const std::vector<Object>& plan);
  std::vector<Object> replaced_by(const Object& merged) const;
  std::vector<Object> awaiting_thinning() const;
  void plan_thinning();
  Result<void> thin_out();
  Result<std::size_t> count_needed(const std::vector<Object>& replaced, const Object& merged) const;
  void forget_old_objects();

  const Archive archive_;
  const Policy policy_;
  Clock& clock_;
  const FindNeeds find_needs_;
  Needs needs_;      ///< only during run()
  Expired expired_;  ///< as of the last expiry
  Catalog catalog_;
  Txid horizon_;                ///< below it, catalog_ omits the objects that no merge needs
  std::int64_t listed_ms_ = 0;  ///< when the whole catalog was last listed
  std::int64_t thinning_due_ms_ = kNever;
  std::optional<DatabasePoint> head_;  ///< nullopt if the catalog is empty or must be listed again
  std::array<Txid, 4> skipped_{};      ///< by level: the inputs up to here stay as they are
};

}  // namespace sluice::backup
