#include "storage/lineage.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "storage/ltx/checksum.h"

namespace sluice::storage {
namespace {

/// In all epochs but the oldest, which lists every log: 1 MiB.
constexpr std::size_t kMaxChangedEnds = 64 * 1024;
constexpr std::size_t kEncodedEpochBytes = 32;
constexpr std::size_t kEncodedEndBytes = 16;

/// The last epoch of `mine` up to `my_limit` that `theirs` has up to `their_limit`.
const LineageEpoch* last_common_up_to(const Lineage& mine, Epoch my_limit, const Lineage& theirs,
                                      Epoch their_limit) {
  const Epoch limit = std::min(my_limit, their_limit);
  for (auto epoch = mine.epochs.rbegin(); epoch != mine.epochs.rend(); ++epoch)
    if (epoch->number <= limit && theirs.find(*epoch) != nullptr) return &*epoch;
  return nullptr;
}

/// The last TXID that `copy` has from the log as `epoch` wrote it. Each later primary may have continued from
/// an earlier position than its predecessor.
Txid kept_from(const LineageEpoch& epoch, LogKey key, const Copy& copy) {
  const LineageEpoch* const reached = copy.lineage.at_or_before(copy.epoch);
  if (reached == &epoch) return copy.txid;
  Txid kept = std::min(copy.txid, copy.lineage.end_of(epoch, key));
  for (const LineageEpoch* later = &epoch + 1; later != reached; ++later)
    if (const auto end = later->ends.find(key); end != later->ends.end()) kept = std::min(kept, end->second);
  return kept;
}

// A copy from a forgotten epoch compares as diverged, so forgetting only makes the checks stricter.
void forget_oldest(std::vector<LineageEpoch>& epochs) {
  std::size_t changed = 0;
  for (std::size_t i = 1; i < epochs.size(); ++i) changed += epochs[i].ends.size();
  while (epochs.size() > kMaxLineageEpochs || (changed > kMaxChangedEnds && epochs.size() > 2)) {
    changed -= epochs[1].ends.size();
    epochs[1].ends.merge(epochs[0].ends);
    std::erase_if(epochs[1].ends, [](const auto& end) { return end.second == Txid(0); });
    epochs.erase(epochs.begin());
  }
}

}  // namespace

LogKey log_key(std::string_view database) {
  return database.empty() ? kManifestKey : LogKey(ltx::hash64(as_bytes(database)));
}

const LineageEpoch* Lineage::at_or_before(Epoch limit) const {
  const auto after = std::ranges::upper_bound(epochs, limit, {}, &LineageEpoch::number);
  return after == epochs.begin() ? nullptr : &*(after - 1);
}

const LineageEpoch* Lineage::find(const LineageEpoch& epoch) const {
  const LineageEpoch* const found = at_or_before(epoch.number);
  return found != nullptr && found->is_same(epoch) ? found : nullptr;
}

Txid Lineage::end_of(const LineageEpoch& epoch, LogKey key) const {
  CHECK(&epoch >= epochs.data() && &epoch < current());
  for (const LineageEpoch* earlier = &epoch;; --earlier) {
    if (const auto end = earlier->ends.find(key); end != earlier->ends.end()) return end->second;
    if (earlier == epochs.data()) return Txid(0);
  }
}

void Lineage::begin(LineageEpoch next, const LogEnds& ends) {
  CHECK(cluster != 0 && next.number > number() && next.ends.empty());
  if (!epochs.empty()) {
    LogEnds before;
    for (const LineageEpoch& epoch : epochs)
      for (const auto& [key, txid] : epoch.ends) before[key] = txid;
    LogEnds& changed = epochs.back().ends;
    for (const auto& [key, txid] : ends)
      if (before[key] != txid) changed[key] = txid;
    for (const auto& [key, txid] : before)
      if (txid != Txid(0) && !ends.contains(key)) changed[key] = Txid(0);
  }
  epochs.push_back(std::move(next));
  forget_oldest(epochs);
}

bool Lineage::is_lossless_after(Epoch epoch) const {
  const LineageEpoch* const known = at_or_before(epoch);
  if (known == nullptr || known == current()) return false;
  return std::all_of(known + 1, current() + 1,
                     [](const LineageEpoch& later) { return later.start == EpochStart::lossless_election; });
}

Lineage Lineage::with_ends(FunctionRef<bool(LogKey)> is_wanted) const {
  Lineage reduced = *this;
  for (LineageEpoch& epoch : reduced.epochs)
    std::erase_if(epoch.ends, [&](const auto& end) { return !is_wanted(end.first); });
  return reduced;
}

const LineageEpoch* last_common_epoch(const Lineage& mine, const Lineage& theirs) {
  if (mine.cluster != theirs.cluster) return nullptr;
  return last_common_up_to(mine, mine.number(), theirs, theirs.number());
}

Txid last_shared_txid(LogKey key, const Copy& mine, const Copy& theirs) {
  const LineageEpoch* const common =
      last_common_up_to(mine.lineage, mine.epoch, theirs.lineage, theirs.epoch);
  if (common == nullptr) return Txid(0);
  return std::min(kept_from(*common, key, mine), kept_from(*theirs.lineage.find(*common), key, theirs));
}

Relation compare(LogKey key, const Copy& mine, const Copy& theirs) {
  if (mine.lineage.cluster != theirs.lineage.cluster) return Relation::foreign;
  const Txid shared = last_shared_txid(key, mine, theirs);
  if (mine.txid > shared) return theirs.txid > shared ? Relation::diverged : Relation::ahead;
  return theirs.txid > shared ? Relation::behind : Relation::same;
}

Bytes encode_lineage(const Lineage& lineage) {
  Bytes encoded;
  const auto put = [&encoded](std::uint64_t word) {
    encoded.resize(encoded.size() + 8);
    store_le<std::uint64_t>(encoded.data() + encoded.size() - 8, word);
  };
  put(lineage.cluster);
  for (const LineageEpoch& epoch : lineage.epochs) {
    put(epoch.number.value());
    put((static_cast<std::uint64_t>(epoch.start) << 32) | epoch.id);
    put(epoch.primary.value());
    put(epoch.ends.size());
    for (const auto& [key, txid] : epoch.ends) {
      put(key.value());
      put(txid.value());
    }
  }
  return encoded;
}

Result<Lineage> decode_lineage(ByteView encoded) {
  const Error malformed = make_error(Errc::corrupt, "the list of epochs is malformed");
  if (encoded.size() < 8 || encoded.size() > kMaxLineageBytes) return malformed;
  const auto take = [&encoded] {
    return load_le<std::uint64_t>(std::exchange(encoded, encoded.subspan(8)).data());
  };
  Lineage lineage{take()};
  while (!encoded.empty()) {
    if (encoded.size() < kEncodedEpochBytes || lineage.epochs.size() == kMaxLineageEpochs) return malformed;
    LineageEpoch epoch{Epoch(take())};
    const std::uint64_t start_and_id = take();
    epoch.id = static_cast<std::uint32_t>(start_and_id);
    epoch.start = static_cast<EpochStart>(start_and_id >> 32);
    epoch.primary = NodeId(take());
    const std::uint64_t count = take();
    if (start_and_id >> 32 > static_cast<std::uint64_t>(EpochStart::restoring_election)) return malformed;
    if (epoch.number <= lineage.number() || count > encoded.size() / kEncodedEndBytes) return malformed;
    for (std::uint64_t i = 0; i < count; ++i) {
      const LogKey key(take());
      epoch.ends[key] = Txid(take());
    }
    lineage.epochs.push_back(std::move(epoch));
  }
  if (lineage.epochs.empty()) return lineage;
  if (lineage.cluster == 0 || !lineage.epochs.back().ends.empty()) return malformed;
  return lineage;
}

}  // namespace sluice::storage
