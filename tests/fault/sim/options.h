// What `tests/fault/sim/run` was asked for.
#pragma once

#include <cstdint>
#include <string>

namespace sluice::sim {

struct Options {
  std::uint64_t seed = 1;
  std::uint64_t count = 1;    ///< seeds, from that on
  bool quorum = true;         ///< else async
  bool trace = false;         ///< says what happens
  bool broken_lease = false;  ///< for the simulation's own test
  std::string scratch;        ///< an empty directory
  std::string forget;         ///< the same: syncs of paths that end so do nothing
};

}  // namespace sluice::sim
