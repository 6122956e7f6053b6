// Command-line options of the simulator.
#pragma once

#include <cstdint>
#include <string>

namespace sluice::sim {

struct Options {
  std::uint64_t seed = 1;
  std::uint64_t count = 1;     ///< number of consecutive seeds
  bool response = false;       ///< not with `files`, whose model expects each close to wait
  bool quorum = true;          ///< false selects async mode
  bool forward = false;        ///< the applications write on every node
  bool files = false;          ///< files, directories and short connections, on the real mount
  bool trace = false;          ///< print every event
  bool broken_lease = false;   ///< mutation test: leases never expire for their holder
  bool broken_commit = false;  ///< mutation test: see hide_forwarding_errors()
  std::string scratch;         ///< an empty directory
  std::string forget;          ///< mutation test: skip syncs of paths with this suffix
};

}  // namespace sluice::sim
