// Reads the pages of a restore point from a backup.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "backup/restore/restore_plan.h"
#include "storage/types/database_state.h"

namespace sluice::backup {

/// Receives the pages of a plan. A later version of a page replaces an earlier one.
class PageConsumer {
 public:
  virtual ~PageConsumer() = default;
  /// Called before the first page, and again if the plan changes. The consumer either starts from nothing, or
  /// returns an earlier argument of reached() for the plan's first object.
  virtual Result<std::optional<ltx::Decoder::Progress>> begin(const RestorePlan& plan) = 0;
  /// `pgno` is at most the restore point's size.
  virtual Result<void> page(Pgno pgno, ByteView content) = 0;
  /// Called regularly, after all pages of the first object up to `progress`.
  virtual Result<void> reached(const ltx::Decoder::Progress& /*progress*/) { return {}; }
  /// The pages since begin() may come from a corrupt object, and must not be used for resuming.
  virtual void discard() {}
  /// Returns the database checksum of the pages.
  virtual Result<Checksum> end() = 0;
};

struct ReplayOptions {
  Target target;
  std::size_t parallelism = 8;  ///< concurrent requests
  /// Called regularly with the bytes that have been downloaded and their total. An error ends the replay.
  std::function<Result<void>(std::uint64_t done, std::uint64_t total)> progress{};
  /// The consumer has the pages of this restore point, so the objects that end there or earlier are left out.
  Txid after{};
  /// If set, the backup is listed only after this plan has failed.
  std::optional<RestorePlan> first_plan{};
};

struct Replayed {
  DatabasePoint point;
  Checksum checksum;
  std::vector<Error> damage;                     ///< corrupt objects that other objects could replace
  std::shared_ptr<const HashedPages> content{};  ///< only from download_latest()
};

/// Verifies the file checksum of each object, and the database checksum if the point has one. Plans again if
/// an object is corrupt, or if retention removes it meanwhile. See RestorePlanner::plan() for the errors.
Result<Replayed> replay(const Archive& archive, const ReplayOptions& options, PageConsumer& consumer);

/// Keeps only the checksum of each page, in 8 bytes of memory.
class ChecksumTable final : public PageConsumer {
 public:
  Result<std::optional<ltx::Decoder::Progress>> begin(const RestorePlan& plan) override;
  Result<void> page(Pgno pgno, ByteView content) override;
  Result<Checksum> end() override;

  /// By page number minus one; 0 for the lock page.
  const std::vector<Checksum>& checksums() const { return checksums_; }

 private:
  DatabasePoint point_;
  std::vector<Checksum> checksums_;
};

}  // namespace sluice::backup
