// I9: a database is not served until every process that still has it open from a dead mount (an orphan) is
// fenced off. The orphans' commits are kept. See decision 0004.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "base/mutex.h"
#include "fuse/orphans/file_holders.h"
#include "storage/store.h"

namespace sluice::fuse {

/// Works on DATA/fs and DATA/fenced of one node. Thread-safe.
class OrphanFence {
 public:
  /// `ending_ms` is how long to wait for the exit of processes that were killed along with the node.
  explicit OrphanFence(storage::Store& store, int ending_ms = 300) : store_(store), ending_ms_(ending_ms) {}

  /// Fences every database that has orphans and completes any interrupted fencing. Call once before recovery
  /// and a new mount, while the node accesses no database file. Failures of single databases go to refused();
  /// an error means that the data directory is unusable.
  Result<void> run() EXCLUDES(mutex_);
  /// Replaces run() after a hot restart. Databases that the previous process refused stay refused.
  Result<void> resume() EXCLUDES(mutex_);
  /// Databases that could not be fenced: they must not be served. The errors name processes and remedy.
  const std::map<std::string, Error>& refused() const { return refused_; }

  /// Removes the fenced files of orphans that have exited. run() calls this; also call it periodically.
  void sweep() EXCLUDES(mutex_);
  /// Fenced processes as of the last sweep, by database.
  std::map<std::string, std::vector<Holder>> orphans() const EXCLUDES(mutex_);

  /// Where the files of fenced processes are kept.
  static std::string directory(const storage::Store& store) { return store.data_dir() + "/fenced"; }

 private:
  Result<void> save_refused() const;
  Result<void> load_refused();

  storage::Store& store_;
  const int ending_ms_;
  std::map<std::string, Error> refused_;  ///< constant after run() or resume()
  mutable Mutex mutex_{"OrphanFence"};
  std::map<std::string, std::vector<Holder>> orphans_ GUARDED_BY(mutex_);
};

}  // namespace sluice::fuse
