#include "storage/tree/manifest/manifest_summary.h"

#include <algorithm>
#include <bit>

#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

std::size_t bucket_of(const std::string& path, std::size_t buckets) {
  return ltx::hash64(as_bytes(path)) % buckets;
}

std::uint64_t hash_of(const std::string& path, const ManifestEntry& entry) {
  thread_local Bytes encoded;
  encoded.clear();
  encode_manifest_entry(path, entry, encoded);
  return ltx::hash64(encoded);
}

bool is_omitted(const OmittedEntries& omitted, const std::string& path) {
  const std::size_t bucket = bucket_of(path, omitted.buckets.size() * 8);
  return (static_cast<unsigned char>(omitted.buckets[bucket / 8]) >> (bucket % 8) & 1) != 0;
}

}  // namespace

ManifestSummary summarize(const Manifest& manifest) {
  constexpr std::size_t kBytesPerBucket = 1024;
  constexpr std::size_t kMinBuckets = 16;
  const std::size_t wanted = manifest.size_bytes() / kBytesPerBucket;
  if (wanted < kMinBuckets) return {};
  ManifestSummary sums(std::min(std::bit_ceil(wanted), kMaxManifestBuckets));
  manifest.for_each([&sums](const std::string& path, const ManifestEntry& entry) {
    sums[bucket_of(path, sums.size())] += hash_of(path, entry);
  });
  return sums;
}

OmittedEntries omit_shared_entries(ManifestUpdate& update, const ManifestSummary& theirs) {
  if (!update.complete || theirs.empty() || theirs.size() % 8 != 0) return {};
  ManifestSummary own(theirs.size());
  for (const auto& [path, entry] : update.entries) own[bucket_of(path, own.size())] += hash_of(path, entry);
  OmittedEntries omitted{std::string(own.size() / 8, '\0')};
  for (std::size_t i = 0; i < own.size(); ++i) {
    if (own[i] != theirs[i]) continue;
    omitted.buckets[i / 8] = static_cast<char>(omitted.buckets[i / 8] | 1 << (i % 8));
    omitted.sum += own[i];
  }
  std::erase_if(update.entries, [&omitted](const auto& entry) {
    return !entry.first.empty() && is_omitted(omitted, entry.first);
  });
  return omitted;
}

Result<void> add_omitted_entries(ManifestUpdate& update, const OmittedEntries& omitted, const Manifest& own) {
  if (omitted.buckets.empty()) return {};
  std::uint64_t sum = 0;
  own.for_each([&](const std::string& path, const ManifestEntry& entry) {
    if (!is_omitted(omitted, path)) return;
    sum += hash_of(path, entry);
    update.entries.emplace(path, entry);
  });
  if (sum != omitted.sum)
    return make_error(Errc::position, "the manifest has changed since this node connected");
  return {};
}

}  // namespace sluice::storage
