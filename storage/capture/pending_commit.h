#pragma once

#include "base/check.h"
#include "storage/capture/frame_reader.h"

namespace sluice::storage {

/// A WAL transaction that a quorum commit logs before its writer publishes it. Not thread-safe.
class PendingCommit {
 public:
  enum class State {
    none,
    writer_blocked,  ///< the writer waits in its last write, and nothing is logged
    logged,          ///< the writer waits, and frames() are in the change log
    unresolved,      ///< frames() are logged; the writer will publish or abandon them
  };

  State state() const { return state_; }
  bool blocks_writer() const { return state_ == State::writer_blocked || state_ == State::logged; }
  /// The logged frames, or nullptr.
  const FrameSet* frames() const {
    return state_ == State::logged || state_ == State::unresolved ? &frames_ : nullptr;
  }
  /// The database size in pages without frames().
  std::uint32_t pages_before() const { return pages_before_; }

  void block_writer() { transition(frames() != nullptr ? State::logged : State::writer_blocked); }
  void release_writer() { transition(frames() != nullptr ? State::unresolved : State::none); }
  /// The previous transaction must have been resolved.
  void set_logged(FrameSet logged, std::uint32_t pages_before) {
    CHECK(frames() == nullptr);
    transition(State::logged);
    frames_ = std::move(logged);
    pages_before_ = pages_before;
  }
  /// The frames have been published, or a later change set has superseded them.
  void resolve() {
    transition(blocks_writer() ? State::writer_blocked : State::none);
    frames_ = {};
  }

 private:
  void transition(State next) {
    CHECK(next != State::unresolved || frames() != nullptr);
    CHECK(next != State::none || state_ != State::logged);
    state_ = next;
  }

  State state_ = State::none;
  FrameSet frames_;
  std::uint32_t pages_before_ = 0;
};

}  // namespace sluice::storage
