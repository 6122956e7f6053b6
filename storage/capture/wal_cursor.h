#pragma once

#include <optional>

#include "storage/capture/counters.h"
#include "storage/capture/wal_overlay.h"

namespace sluice::storage {

/// The captured position in a WAL. It follows the WAL from one generation (one pair of salts) to the next.
/// Does no I/O. Not thread-safe.
class WalCursor {
 public:
  explicit WalCursor(CaptureCounters& counters) : counters_(counters) {}

  /// False from reset() until the header of the generation is known.
  bool has_header() const { return has_header_; }
  const sqlite::WalHeader& header() const { return header_; }
  const sqlite::WalPosition& position() const { return position_; }
  bool tracks(sqlite::Salts salts) const { return has_header_ && position_.salts == salts; }
  bool has_frames() const { return has_header_ && position_.frame != 0; }
  /// The page map of this generation. Cleared whenever the generation may have changed.
  WalOverlay& overlay() { return overlay_; }

  /// Moves to `position`, and forgets the header and the previous generation.
  void reset(const sqlite::WalPosition& position);
  /// Sets the header of the current generation.
  void set_header(const sqlite::WalHeader& header);
  /// Switches to the generation of `header`. A new generation starts at frame 0.
  void follow(const sqlite::WalHeader& header);
  void seek(const sqlite::WalPosition& position) { position_ = position; }

  /// True if this generation has a frame without salts and checksum, which breaks the checksum chain.
  bool has_checksum_gap() const { return checksum_gap_; }
  void note_checksum_gap() { checksum_gap_ = true; }
  /// The unsalted frame at which SQLite's recovery would stop although later frames are captured, or 0.
  std::uint32_t first_unsalted() const { return first_unsalted_; }
  void set_first_unsalted(std::uint32_t frame) { first_unsalted_ = frame; }

 private:
  CaptureCounters& counters_;
  bool has_header_ = false;
  sqlite::WalHeader header_;
  sqlite::WalPosition position_;
  std::optional<sqlite::WalPosition> previous_;  ///< SQLite's recovery can return to this generation
  bool checksum_gap_ = false;
  std::uint32_t first_unsalted_ = 0;
  WalOverlay overlay_;
};

}  // namespace sluice::storage
