#pragma once

#include <compare>
#include <cstdint>

#include "storage/types/ids.h"

namespace sluice::storage {

/// Orders the members' manifests in an election. Zero if a node has no manifest.
struct ManifestVersion {
  Epoch epoch{};               ///< of the primary that made the last change
  std::uint64_t sequence = 0;  ///< grows with every change
  auto operator<=>(const ManifestVersion&) const = default;
};

}  // namespace sluice::storage
