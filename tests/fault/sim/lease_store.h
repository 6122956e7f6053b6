// The simulated lease store: documents with compare-and-swap, as in S3 and Kubernetes. The production leaser
// (cluster/lease/document_leaser.h) runs on top of it.
#pragma once

#include <set>

#include "tests/fault/sim/scheduler.h"
#include "tests/support/memory_documents.h"

namespace sluice::sim {

struct LeaseStore {
  static LeaseStore& instance();

  testing::MemoryDocuments documents;
  bool broken = false;  ///< holders never see their lease expire
  bool hangs = false;
  unsigned lost_percent = 0;           ///< share of requests or responses that are lost
  std::set<const Machine*> without{};  ///< machines that cannot reach the store
};

}  // namespace sluice::sim
