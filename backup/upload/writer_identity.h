#pragma once

#include <string>

#include "backup/archive/restore_point.h"
#include "storage/timeline_store.h"

namespace sluice::backup {

/// A primary's place in its cluster's history. It decides whose restore points the primary may continue
/// (I15). Thread-safe.
class WriterIdentity {
 public:
  enum class Relation {
    ancestor,   ///< this primary or one of its predecessors uploaded the point
    successor,  ///< a later primary of this cluster did
    ahead,      ///< a predecessor did, but with commits that this primary's disk never had
    foreign,    ///< another cluster did, or Litestream, or a static primary that replaced this one
  };

  /// `timelines` outlives it, and its lineage must not change meanwhile.
  WriterIdentity(const storage::TimelineStore& timelines, Epoch epoch)
      : timelines_(timelines), lineage_(timelines.lineage()), epoch_(epoch) {}

  std::uint64_t timeline() const { return lineage_.current(); }
  Epoch epoch() const { return epoch_; }
  Relation relation(const std::string& database, const RestorePoint& point) const;

 private:
  const storage::TimelineStore& timelines_;
  const storage::Lineage lineage_;
  const Epoch epoch_;
};

}  // namespace sluice::backup
