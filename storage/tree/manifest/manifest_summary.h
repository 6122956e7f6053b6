// Lets a replica that reconnects receive only the part of a large manifest that differs from its own. Paths
// are hashed into buckets, and the nodes compare the sums of the buckets' entries.
#pragma once

#include <vector>

#include "storage/tree/manifest/manifest.h"

namespace sluice::storage {

inline constexpr std::size_t kMaxManifestBuckets = 32768;

/// The sum of each bucket. Empty for a manifest so small that the summary would save nothing.
using ManifestSummary = std::vector<std::uint64_t>;
ManifestSummary summarize(const Manifest& manifest);

/// What a complete update leaves out.
struct OmittedEntries {
  std::string buckets;    ///< one bit for each bucket, set if it is left out; empty if none is
  std::uint64_t sum = 0;  ///< of the entries in those buckets
};

/// Removes the entries that the owner of `theirs` has from the complete `update`, except the root.
OmittedEntries omit_shared_entries(ManifestUpdate& update, const ManifestSummary& theirs);
/// Completes `update` with the entries of `own`. Errc::position if they have changed since summarize().
Result<void> add_omitted_entries(ManifestUpdate& update, const OmittedEntries& omitted, const Manifest& own);

}  // namespace sluice::storage
