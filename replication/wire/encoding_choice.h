// Compress what is sent, or not? On a fast network LZ4 is what takes longest, on a slow one the bytes are.
#pragma once

#include <array>
#include <cstdint>

#include "base/clock.h"

namespace sluice::replication {

/// Measures how fast content goes either way and stays with the faster one. Not thread-safe.
class EncodingChoice {
 public:
  static constexpr std::uint64_t kPiece =
      8u << 20;  ///< bytes of content between two decisions: more than the sockets hold

  bool compress() const { return compress_; }

  /// `bytes` of content (before compression) are on their way, at `now`.
  void sent(std::uint64_t bytes, MonotonicTime now);

 private:
  void decide(double rate);

  bool compress_ = true;
  std::uint64_t bytes_ = 0;
  MonotonicTime since_{};
  std::array<double, 2> rates_{};  ///< bytes a second, raw and compressed; 0: not known
  int pieces_ = 0;                 ///< since the other way was tried
  int patience_ = 8;               ///< pieces until it is tried again
};

}  // namespace sluice::replication
