#pragma once

#include <string>

#include "base/mutex.h"
#include "storage/marker_store.h"
#include "storage/replica/replica.h"

namespace sluice::storage {

/// Whether a replica database's content can be trusted, and the position that readers see. Thread-safe.
class ReplicaHealth {
 public:
  ReplicaHealth(const MarkerStore& markers, std::string name,
                ReplicaListener& listener = ReplicaListener::none())
      : markers_(markers), name_(std::move(name)), listener_(listener) {}

  /// True if the database needs a snapshot.
  bool failed() const EXCLUDES(mutex_);
  void fail(const std::string& why) EXCLUDES(mutex_);
  /// Calls fail() if `result` is an error, and returns `result`. For steps after a point of no return.
  Result<void> fail_on_error(Result<void> result) EXCLUDES(mutex_);
  /// Also leaves a marker: after a hot restart, the page cache would make the file look intact.
  void fail_sync(const Error& error) EXCLUDES(mutex_);
  /// The number of failures so far.
  std::uint64_t failures() const EXCLUDES(mutex_);
  /// Call after rewriting every page, with the value of failures() from before. Does nothing if there has
  /// been another failure since, for example in a concurrent checkpoint.
  void clear_failure(std::uint64_t failures_before) EXCLUDES(mutex_);

  Pos applied() const EXCLUDES(mutex_);
  void set_applied(const Pos& pos) EXCLUDES(mutex_);
  /// The log has a snapshot at `pos`, which readers will see with the next set_applied().
  void await_snapshot(const Pos& pos) EXCLUDES(mutex_);
  bool is_behind_snapshot() const EXCLUDES(mutex_);

 private:
  const MarkerStore& markers_;
  const std::string name_;
  ReplicaListener& listener_;
  mutable Mutex mutex_{"ReplicaHealth"};
  std::uint64_t failures_ GUARDED_BY(mutex_) = 0;
  std::uint64_t cleared_ GUARDED_BY(mutex_) = 0;  ///< failures that a snapshot has repaired
  Pos applied_ GUARDED_BY(mutex_);
  bool is_behind_snapshot_ GUARDED_BY(mutex_) = false;
};

}  // namespace sluice::storage
