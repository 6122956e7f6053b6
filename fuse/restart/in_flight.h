// Tracks unanswered requests in shared memory. After a hot restart the kernel resends them
// (FUSE_NOTIFY_RESEND), and the new process must not repeat a change that is not idempotent.
//
//   a request:   read ─► taken ─► begun ─► (the change) ─► bookkeeping ─► done ─► answered ─► forgotten
//   if resent:           run it   check whether it happened               send the stored result
#pragma once

#include <cstdint>
#include <optional>
#include <unordered_map>
#include <vector>

#include "base/mutex.h"
#include "fuse/restart/state.h"

namespace sluice::fuse::restart {

class InFlight;

/// A handle to one request's record. Without a record (no hot restart, or a full table), updates do nothing
/// and the request appears new. Copies share the record; use it from one thread at a time.
class Flight {
 public:
  Flight() = default;

  /// True if a previous process died between begin() and done(), so the change may have been made. before()
  /// returns the arguments of that begin().
  bool begun_before() const { return record_ != nullptr && earlier_ == Phase::begun; }
  /// True if a previous process died between done() and the reply.
  bool done_before() const { return record_ != nullptr && earlier_ == Phase::done; }
  /// True if a previous process may have made the change. The request must then not start again, here or on
  /// another node.
  bool may_have_happened() const { return begun_before() || (done_before() && result() == 0); }
  std::uint64_t before(unsigned i) const { return record_ != nullptr ? record_->before[i] : 0; }
  int result() const { return record_ != nullptr ? record_->result : 0; }
  std::uint64_t node() const { return record_ != nullptr ? record_->node : 0; }
  /// The FUSE request id, or 0 without a record.
  std::uint64_t unique() const {
    return record_ != nullptr ? record_->unique.load(std::memory_order_relaxed) : 0;
  }

  /// True if this or a previous process has called require_quorum().
  bool needs_quorum() const { return record_ != nullptr && record_->needs_quorum != 0; }

  /// Call before a change that may succeed only once a quorum has it.
  void require_quorum() const;
  /// Call immediately before the change.
  void begin(std::uint64_t before0 = 0, std::uint64_t before1 = 0) const;
  /// Undoes begin(), if the change has certainly not been made.
  void cancel() const;
  /// Call after the change and its bookkeeping.
  void done(int result, std::uint64_t node = 0) const;
  /// Frees the record. Call after the reply.
  void finish();

 private:
  friend class InFlight;
  Flight(InFlight* table, RequestRecord* record, Phase earlier)
      : table_(table), record_(record), earlier_(earlier) {}
  InFlight* table_ = nullptr;
  RequestRecord* record_ = nullptr;
  Phase earlier_ = Phase::taken;
};

/// Thread-safe.
class InFlight {
 public:
  /// A request is not retried after this many processes crashed while serving it.
  static constexpr std::uint32_t kMaxDeaths = 3;

  explicit InFlight(State& state);

  /// Records a request. If it has reached kMaxDeaths, drops it and returns nullopt; the caller replies EIO.
  std::optional<Flight> take(std::uint64_t unique, std::uint32_t opcode) EXCLUDES(mutex_);

 private:
  friend class Flight;
  void forget(RequestRecord& record) EXCLUDES(mutex_);
  std::uint32_t slot_of(const RequestRecord& record) const;
  bool free_some() REQUIRES(mutex_);

  State& state_;
  Mutex mutex_{"InFlight"};
  std::vector<std::uint32_t> free_ GUARDED_BY(mutex_);
  std::unordered_map<std::uint64_t, std::uint32_t> left_
      GUARDED_BY(mutex_);  ///< previous processes' slots, by id
};

/// The record of the request that this thread has read but not yet wrapped in a Request.
Flight& current_flight();

}  // namespace sluice::fuse::restart
