#include "replication/wire/encoding_choice.h"

#include <algorithm>
#include <chrono>

namespace sluice::replication {
namespace {

constexpr int kMaxPatience = 64;
/// Prefer compression, which saves bandwidth, unless raw transfer is faster by this factor.
constexpr double kWorthIt = 1.1;

}  // namespace

void EncodingChoice::sent(std::uint64_t bytes, MonotonicTime now) {
  if (since_ == MonotonicTime{}) {  // the first batch has no start time to measure from
    since_ = now;
    return;
  }
  bytes_ += bytes;
  if (bytes_ < kPiece) return;
  const double seconds = std::chrono::duration<double>(now - since_).count();
  decide(static_cast<double>(bytes_) / std::max(seconds, 1e-6));
  bytes_ = 0;
  since_ = now;
}

void EncodingChoice::decide(double rate) {
  rates_[compress_ ? 1 : 0] = rate;
  if (rates_[0] == 0) {
    compress_ = false;
  } else if (++pieces_ > patience_) {  // network and CPU load may have changed
    pieces_ = 0;
    patience_ = std::min(2 * patience_, kMaxPatience);
    compress_ = !compress_;
  } else {
    compress_ = rates_[0] < kWorthIt * rates_[1];
  }
}

}  // namespace sluice::replication
