#pragma once

#include <functional>
#include <string>
#include <vector>

#include "backup/archive/heartbeat.h"
#include "base/mutex.h"
#include "storage/store.h"

namespace sluice::backup {

/// Writes the heartbeats of one term to one store, and keeps their inventory true. Thread-safe.
class HeartbeatWriter {
 public:
  /// Where each history that this primary has compared with the store ends, by the names of an Inventory.
  /// nullopt for a deleted database, and for a tree without files. kNotUploaded for a database whose first
  /// upload in this term fails.
  using Ends = std::map<std::string, std::optional<std::uint64_t>>;

  /// The references outlive it. `ends` must not block on the store.
  HeartbeatWriter(storage::Store& local, ObjectStore& remote, const Policy& policy,
                  std::function<Ends()> ends)
      : local_(local), remote_(remote), policy_(policy), ends_(std::move(ends)) {}

  /// Must succeed before the term's first upload. Takes over the previous primary's inventory. If the backup
  /// is new, it records that the files and `databases` are about to come, so that nobody takes an interrupted
  /// first upload for a whole backup.
  /// Returns false if the backup is new.
  Result<bool> begin(const std::vector<std::string>& databases) EXCLUDES(write_mutex_, mutex_);

  /// True if the stored inventory is wrong about `name`, or does not protect it, now that its history ends at
  /// `end`. An end that has merely advanced can wait for the next heartbeat. Does not block.
  bool needs_update(const std::string& name, std::optional<std::uint64_t> end) const EXCLUDES(mutex_);

  /// True if the stored inventory has `name`. Does not block.
  bool lists(const std::string& name) const EXCLUDES(mutex_);
  /// The entry of `name` in the stored inventory, or 0. Does not block.
  std::uint64_t stored_end(const std::string& name) const EXCLUDES(mutex_);

  /// Takes effect with the next heartbeat, unless a later token has been set.
  void set_barrier(const BarrierToken& token) EXCLUDES(write_mutex_);

  enum class When { always, if_inventory_changed };
  /// `lag_ms` is BackupStatus::lag_ms. The first call always writes.
  Result<void> write(std::int64_t lag_ms, When when) EXCLUDES(write_mutex_, mutex_);
  /// See BackupStatus::write_doubt. Does not block.
  std::string write_doubt() const EXCLUDES(mutex_);

 private:
  bool is_still_held(const std::string& name) const;

  storage::Store& local_;
  ObjectStore& remote_;
  const Policy& policy_;
  const std::function<Ends()> ends_;

  Mutex write_mutex_{"HeartbeatWriter.write"};    ///< held during requests, so that they arrive in order
  Inventory inherited_ GUARDED_BY(write_mutex_);  ///< applies to each name until ends_() has it
  BarrierToken barrier_ GUARDED_BY(write_mutex_);
  mutable Mutex mutex_{"HeartbeatWriter"};
  Inventory stored_ GUARDED_BY(mutex_);
  std::optional<MonotonicTime> written_at_ GUARDED_BY(mutex_);
  std::string error_ GUARDED_BY(mutex_);  ///< of the last write
};

}  // namespace sluice::backup
