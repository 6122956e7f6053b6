// Progress of one database's resynchronisation, for status and metrics.
#pragma once

#include <cstdint>
#include <optional>

namespace sluice::replication {

struct ResyncProgress {
  enum class Phase { none, comparing, copying };
  Phase phase = Phase::none;
  std::uint64_t pages = 0;      ///< sent or received
  std::uint64_t expected = 0;   ///< estimated total pages; 0 if unknown
  std::uint64_t bytes = 0;      ///< page bytes on the wire
  std::int64_t elapsed_ms = 0;  ///< since the phase began

  /// Bytes per second.
  double rate() const {
    return elapsed_ms <= 0 ? 0 : static_cast<double>(bytes) * 1000 / static_cast<double>(elapsed_ms);
  }
  /// Estimated time until all expected pages are copied; nullopt if unknown.
  std::optional<std::int64_t> eta_ms() const {
    if (phase != Phase::copying || pages == 0 || expected == 0) return std::nullopt;
    if (pages >= expected) return 0;
    return static_cast<std::int64_t>(static_cast<double>(elapsed_ms) * static_cast<double>(expected - pages) /
                                     static_cast<double>(pages));
  }
};

constexpr const char* phase_name(ResyncProgress::Phase phase) {
  if (phase == ResyncProgress::Phase::comparing) return "comparing";
  return phase == ResyncProgress::Phase::copying ? "copying" : "";
}

}  // namespace sluice::replication
