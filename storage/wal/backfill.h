// Copies committed frames from the WAL into the database file as far as readers allow (SQLite's passive
// checkpoint).
#pragma once

#include <cstdint>
#include <functional>
#include <utility>
#include <vector>

#include "base/function_ref.h"
#include "storage/wal/wal_writer.h"

namespace sluice::storage {

struct BackfillResult {
  std::uint32_t backfilled = 0;  ///< nBackfill afterwards
  std::uint32_t mx_frame = 0;    ///< at the start of the run
  bool complete = false;         ///< all frames up to mx_frame are backfilled
};

/// Working memory, kept between runs.
struct BackfillBuffers {
  std::vector<std::pair<std::uint32_t, std::uint32_t>> pages;  ///< page, its last frame
  Bytes run;
};

/// Returns the page checksum at the end of the change log, or zero if it is unknown.
using LoggedChecksum = FunctionRef<Checksum(Pgno)>;

/// One run at a time per database. May run concurrently with the applier, but not with try_restart() or a
/// replacement. Calls `sync_log` first: a page must be durable in the log before it reaches the database file
/// (decision 0001). Issues FUSE requests, so do not hold the commit lock. A blocking reader is not an error.
Result<BackfillResult> backfill(LiveFiles& files, LiveIndex& index, const WalWriter& writer,
                                BackfillBuffers& buffers, const std::function<Result<void>()>& sync_log,
                                LoggedChecksum logged);

}  // namespace sluice::storage
