#pragma once

#include <optional>

#include "storage/capture/context.h"
#include "storage/capture/database_files.h"
#include "storage/sqlite/wal_format.h"

namespace sluice::storage {

/// I23: a WAL gains or changes frames only while a process has it open through the mount. The seal records
/// the WAL, or its absence, when the last one has closed it. Thread-safe, and sends no FUSE request.
class WalSeal {
 public:
  WalSeal(const CaptureContext& context, const DatabaseFiles& files) : context_(context), files_(files) {}

  /// Seals the WAL as it is now, unless it is open. Call it after each open and close, and after a change
  /// that the node has made or permitted.
  void renew() EXCLUDES(mutex_);

  enum class Finding {
    intact,    ///< or without frames, or not sealed
    touched,   ///< only its time has changed, so its frames need a check
    replaced,  ///< it has other frames
  };
  Finding examine() const EXCLUDES(mutex_);

 private:
  /// All zero for a WAL without frames.
  struct Stamp {
    off_t size = 0;
    sqlite::Salts salts;
    std::pair<time_t, long> time;
  };
  /// nullopt if the WAL cannot be read now.
  std::optional<Stamp> read_stamp() const;

  const CaptureContext& context_;
  const DatabaseFiles& files_;
  mutable Mutex mutex_{"WalSeal"};
  std::optional<Stamp> sealed_ GUARDED_BY(mutex_);
};

}  // namespace sluice::storage
