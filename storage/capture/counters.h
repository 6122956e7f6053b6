// Capture statistics. Each counter is exact, but together they are not a consistent snapshot.
#pragma once

#include <atomic>
#include <cstdint>

#include "base/latency_histogram.h"

namespace sluice::storage {

struct CaptureCounters {
  std::atomic<std::uint64_t> change_sets{0};       ///< made from a WAL or a rollback journal
  std::atomic<std::uint64_t> frames{0};            ///< WAL frames captured
  std::atomic<std::uint64_t> gate_captures{0};     ///< change sets made at a gate
  std::atomic<std::uint64_t> chain_captures{0};    ///< made by scanning the WAL without a live wal-index
  std::atomic<std::uint64_t> generations{0};       ///< WAL restarts followed
  std::atomic<std::uint64_t> generations_back{0};  ///< returns to the previous generation
  std::atomic<std::uint64_t> torn_headers{0};
  std::atomic<std::uint64_t> zero_salt_frames{0};  ///< committed frames without salts (SQLite bug)
  std::atomic<std::uint64_t> guarded_writes{0};    ///< refused stale backfills (SQLite bug)
  std::atomic<std::uint64_t> anomalies{0};         ///< WAL inconsistencies, each logged as an error
  std::atomic<std::uint64_t> reconciliations{0};   ///< rescans of a whole database
  std::atomic<std::uint64_t> unjournaled{0};       ///< change sets from writes without a journal
  std::atomic<std::uint64_t> refused_commits{0};   ///< commits that reached no quorum in time
  LatencyHistogram quorum_commits;  ///< capture, sync and the wait for the quorum, also of refused commits
};

}  // namespace sluice::storage
