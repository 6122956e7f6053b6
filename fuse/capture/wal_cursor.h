#pragma once

#include <optional>

#include "base/clock.h"
#include "fuse/capture/counters.h"
#include "fuse/capture/wal_overlay.h"

namespace sluice::fuse {

/// The captured position in a WAL. It follows the WAL from one generation (one pair of salts) to the next.
/// Does no I/O. Not thread-safe.
class WalCursor {
 public:
  enum class State {
    unknown,   ///< the header of position()'s generation has not been read
    tracking,  ///< header() belongs to position()
    behind,    ///< like tracking, but the live wal-index ends before position()
  };

  explicit WalCursor(CaptureCounters& counters) : counters_(counters) {}

  State state() const { return state_; }
  const sqlite::WalHeader& header() const { return header_; }
  const sqlite::WalPosition& position() const { return position_; }
  bool tracks(sqlite::Salts salts) const { return state_ != State::unknown && position_.salts == salts; }
  bool has_frames() const { return state_ != State::unknown && position_.frame != 0; }
  /// The page map of this generation. Cleared whenever the generation may have changed.
  WalOverlay& overlay() { return overlay_; }

  /// Enters State::unknown at `position` and forgets the previous generation.
  void reset(const sqlite::WalPosition& position);
  /// Sets the header of the current generation.
  void set_header(const sqlite::WalHeader& header);
  /// Switches to the generation of `header`. A new generation starts at frame 0.
  void follow(const sqlite::WalHeader& header);
  void seek(const sqlite::WalPosition& position) { position_ = position; }
  /// Enters State::behind and returns the time spent in it.
  Duration mark_behind(MonotonicTime now);
  void clear_behind();

  /// True if this generation has a frame without salts and checksum, which breaks the checksum chain.
  bool has_checksum_gap() const { return checksum_gap_; }
  void note_checksum_gap() { checksum_gap_ = true; }
  /// The unsalted frame at which SQLite's recovery would stop although later frames are captured, or 0.
  std::uint32_t first_unsalted() const { return first_unsalted_; }
  void set_first_unsalted(std::uint32_t frame) { first_unsalted_ = frame; }

 private:
  void transition(State next);

  CaptureCounters& counters_;
  State state_ = State::unknown;
  sqlite::WalHeader header_;
  sqlite::WalPosition position_;
  std::optional<sqlite::WalPosition> previous_;  ///< SQLite's recovery can return to this generation
  MonotonicTime behind_since_{};
  bool checksum_gap_ = false;
  std::uint32_t first_unsalted_ = 0;
  WalOverlay overlay_;
};

}  // namespace sluice::fuse
