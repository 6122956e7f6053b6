// Decides whether to compress snapshot pages. LZ4 is the bottleneck on fast networks but helps on slow ones.
#pragma once

#include <array>
#include <cstdint>

#include "base/clock.h"

namespace sluice::replication {

/// Measures throughput with and without compression and keeps the faster mode. Not thread-safe.
class EncodingChoice {
 public:
  static constexpr std::uint64_t kPiece = 8u << 20;  ///< bytes between decisions; exceeds the socket buffers

  bool compress() const { return compress_; }

  /// Records that `bytes` of content, measured before compression, were sent at `now`.
  void sent(std::uint64_t bytes, MonotonicTime now);

 private:
  void decide(double rate);

  bool compress_ = true;
  std::uint64_t bytes_ = 0;
  MonotonicTime since_{};
  std::array<double, 2> rates_{};  ///< bytes per second, raw and compressed; 0 if unknown
  int pieces_ = 0;                 ///< since the other mode was last tried
  int patience_ = 8;               ///< pieces until it is tried again
};

}  // namespace sluice::replication
