#include "replication/wire/encoding_choice.h"

#include <gtest/gtest.h>

#include <algorithm>

namespace sluice::replication {
namespace {

constexpr std::uint64_t kBatch = 256 * 1024;

/// A sender whose CPU compresses `lz4` bytes of content a second to `ratio` of them, over a network of
/// `network` bytes a second.
class Line {
 public:
  Line(double lz4, double ratio, double network) : lz4_(lz4), ratio_(ratio), network_(network) {}
  void change_network(double network) { network_ = network; }

  /// Sends that much; returns the share that was compressed.
  double send(std::uint64_t bytes) {
    std::uint64_t compressed = 0;
    for (std::uint64_t at = 0; at < bytes; at += kBatch) {
      compressed += choice_.compress() ? kBatch : 0;
      const double rate = choice_.compress() ? std::min(lz4_, network_ / ratio_) : network_;
      now_ += std::chrono::nanoseconds(static_cast<std::int64_t>(1e9 * kBatch / rate));
      choice_.sent(kBatch, now_);
    }
    return static_cast<double>(compressed) / static_cast<double>(bytes);
  }

 private:
  EncodingChoice choice_;
  const double lz4_;
  const double ratio_;
  double network_;
  MonotonicTime now_{std::chrono::seconds(1)};
};

TEST(EncodingChoice, SmallDatabaseIsCompressed) {
  Line line(400e6, 0.5, 2000e6);
  EXPECT_EQ(line.send(EncodingChoice::kPiece), 1);
}

TEST(EncodingChoice, SendsUncompressedOnFastNetwork) {
  Line line(400e6, 0.5, 2000e6);
  line.send(4 * EncodingChoice::kPiece);
  EXPECT_LT(line.send(200 * EncodingChoice::kPiece), 0.1);
}

TEST(EncodingChoice, CompressesOnSlowNetwork) {
  Line line(400e6, 0.5, 100e6);
  line.send(4 * EncodingChoice::kPiece);
  EXPECT_GT(line.send(200 * EncodingChoice::kPiece), 0.9);
}

TEST(EncodingChoice, PrefersCompressionAtSimilarSpeed) {
  Line line(400e6, 0.5, 420e6);
  line.send(4 * EncodingChoice::kPiece);
  EXPECT_GT(line.send(200 * EncodingChoice::kPiece), 0.9);
}

TEST(EncodingChoice, AdaptsToNetworkSpeedChange) {
  Line line(400e6, 0.5, 2000e6);
  line.send(100 * EncodingChoice::kPiece);
  line.change_network(50e6);
  line.send(2 * EncodingChoice::kPiece);
  EXPECT_GT(line.send(200 * EncodingChoice::kPiece), 0.9);
  line.change_network(2000e6);
  line.send(70 * EncodingChoice::kPiece);
  EXPECT_LT(line.send(200 * EncodingChoice::kPiece), 0.1);
}

}  // namespace
}  // namespace sluice::replication
