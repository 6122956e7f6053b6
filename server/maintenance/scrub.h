// The background scrub: periodically compares every page with its checksum (I3), and every ordinary file
// with its digest, at a limited rate.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <string>

#include "base/scheduler.h"
#include "server/maintenance/verify.h"
#include "storage/store.h"

namespace sluice::server {

struct ScrubOptions {
  std::int64_t interval_ms = 0;        ///< pause between passes over all databases; <= 0: disabled
  std::uint64_t bytes_per_second = 0;  ///< 0: no limit
};

/// Scrub results of one database since the node started.
struct ScrubStatus {
  std::int64_t ended_ms = 0;    ///< wall-clock time at which the last scrub ended
  std::uint32_t pages = 0;      ///< read by the last scrub
  std::uint64_t bad_pages = 0;  ///< found by the last scrub
  std::uint64_t bad_total = 0;  ///< found by all scrubs
};

/// Thread-safe. The scrub thread runs at normal priority because it holds the commit lock while reading a
/// batch, and starving it would block writers. It limits its impact by pacing itself and by prefetching each
/// batch before taking the lock.
class Scrubber {
 public:
  /// Called for a database with damaged pages, on the scrubber's thread.
  using Damaged = std::function<void(const std::string& name, const VerifyReport& report)>;
  /// The same for an ordinary file that does not match its digest.
  using DamagedFile = std::function<void(const std::string& path)>;

  /// `store` must stay valid until stop() returns.
  void start(storage::Store& store, const ScrubOptions& options, Damaged damaged,
             DamagedFile damaged_file = {});
  void stop() { scheduler_.join(); }
  std::map<std::string, ScrubStatus> status() const EXCLUDES(mutex_);
  /// True if the last comparison has found damage.
  bool is_damaged(const std::string& name) const EXCLUDES(mutex_);
  /// Records the result of a comparison, whoever has made it. Returns true if the previous one found no
  /// damage.
  bool record(const std::string& name, const VerifyReport& report) EXCLUDES(mutex_);

 private:
  void run();
  void scrub(storage::Database& database);
  void scrub_file(const std::string& path);
  /// Returns false once the scrubber stops.
  bool pace(std::uint64_t bytes);
  bool stopping() { return !scheduler_.sleep_until(kLongAgo); }

  storage::Store* store_ = nullptr;
  ScrubOptions options_;
  Damaged damaged_;
  DamagedFile damaged_file_;
  mutable Mutex mutex_{"Scrubber"};
  std::map<std::string, ScrubStatus> status_ GUARDED_BY(mutex_);
  Scheduler scheduler_{"scrub", 1, [this](const std::string&) { run(); }};
};

}  // namespace sluice::server
