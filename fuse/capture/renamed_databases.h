#pragma once

#include <memory>
#include <vector>

#include "fuse/capture/captured_database.h"
#include "storage/tree/manifest_recorder.h"

namespace sluice::fuse {

/// Logs the databases that one rename of a file or a directory moves (decision 0024). Not thread-safe. The
/// caller serializes the renames that move a database.
class RenamedDatabases {
 public:
  struct Move {
    std::shared_ptr<CapturedDatabase> source;  ///< has content
    std::shared_ptr<CapturedDatabase> target;
    CapturePipeline::Coverage coverage = CapturePipeline::Coverage::incomplete;
  };

  RenamedDatabases(CaptureContext& context, std::string from, std::string to, std::vector<Move> moves)
      : context_(context), from_(std::move(from)), to_(std::move(to)), moves_(std::move(moves)) {}

  const std::vector<Move>& moves() const { return moves_; }
  /// Call before the rename. After an error, it must not happen. `target` is the database that has the new
  /// name, or null.
  Result<void> begin(const std::shared_ptr<CapturedDatabase>& target);
  /// Call if the rename has failed.
  void cancel();
  /// Call as soon as the rename has happened.
  void freeze();
  /// Logs each target and the deletion of its source. After an error, both stop until the next start, which
  /// logs them. `has_merged_wal`: the node has written to the file since freeze().
  void log(const storage::ManifestRecorder* recorder, bool has_merged_wal);

 private:
  bool has_side_content(const std::string& name) const;
  storage::Rename describe(const Move& move) const;
  Result<void> sync_directories() const;
  Result<void> log_move(const Move& move, const storage::Rename& rename, bool has_merged_wal) const;

  CaptureContext& context_;
  const std::string from_;
  const std::string to_;
  std::vector<Move> moves_;
  std::shared_ptr<CapturedDatabase> replaced_without_move_;  ///< see storage::begin_replacement()
};

}  // namespace sluice::fuse
