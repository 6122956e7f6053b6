// The lease store of the simulated cluster: documents that are changed by compare-and-swap, as S3 and
// Kubernetes have them. The lease on them is the real one (cluster/lease/document_leaser.h).
#pragma once

#include <set>

#include "tests/fault/sim/scheduler.h"
#include "tests/support/memory_documents.h"

namespace sluice::sim {

struct LeaseStore {
  static LeaseStore& instance();

  testing::MemoryDocuments documents;
  bool broken = false;  ///< leases never end for who has one
  bool hangs = false;
  unsigned lost_percent = 0;           ///< of requests, or of their answers
  std::set<const Machine*> without{};  ///< who cannot reach it
};

}  // namespace sluice::sim
