#pragma once

#include <atomic>
#include <deque>
#include <map>
#include <memory>
#include <string>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/mutex.h"
#include "storage/types/database_state.h"

namespace sluice::storage {

/// The deltas (storage/ltx/delta.h) of a node's latest change sets, in all databases. A delta needs the
/// previous versions of its pages, so it can be made only at capture. Any change set may lack one.
/// Thread-safe.
class DeltaCache {
 public:
  /// So that a delta fits one frame of a stream.
  static constexpr std::size_t kMaxDeltaBytes = 250u << 10;

  /// Until this call, the node has no replica, and neither makes nor keeps deltas.
  void enable() { is_enabled_ = true; }
  /// True if capture may spend the time on a delta of this many bytes of pages.
  bool admit(std::uint64_t page_bytes, MonotonicTime now) EXCLUDES(mutex_);
  /// Drops the oldest deltas to make room.
  void add(const std::string& database, const ChangeSetHeader& head, Bytes delta) EXCLUDES(mutex_);
  /// nullptr if it has none.
  std::shared_ptr<const Bytes> find(const std::string& database, const ChangeSetHeader& head) const
      EXCLUDES(mutex_);

 private:
  /// The TXID, the checksums before and after, and the database. A user could construct equal checksums, and
  /// must not get another database's pages for them.
  using Key = std::tuple<Txid, Checksum, Checksum, std::string>;
  static Key key_of(const std::string& database, const ChangeSetHeader& head) {
    return {head.pos.txid, head.pre.checksum, head.pos.checksum, database};
  }

  std::atomic<bool> is_enabled_{false};
  mutable Mutex mutex_{"DeltaCache"};
  std::map<Key, std::shared_ptr<const Bytes>> deltas_ GUARDED_BY(mutex_);
  std::deque<Key> order_ GUARDED_BY(mutex_);  ///< the oldest first
  std::size_t bytes_ GUARDED_BY(mutex_) = 0;
  MonotonicTime paid_until_
      GUARDED_BY(mutex_){};  ///< the admitted pages take until then at the permitted rate
};

}  // namespace sluice::storage
