#include "storage/divergence/history.h"

#include <algorithm>

namespace sluice::storage {
namespace {

constexpr std::uint64_t kDense = 256;
constexpr std::size_t kMaxEpochs = 8;

/// Returns the position before the first change set of `txid`'s epoch. Epochs never decrease along a log.
std::optional<Pos> before_epoch(const ChangeLog& log, Txid first, Txid txid) {
  const auto newest = log.find(txid);
  if (newest.has_error()) return std::nullopt;
  std::uint64_t low = first.value();
  std::uint64_t high = newest->info.min_txid.value();
  Pos before = newest->info.pre;
  while (low < high) {
    const std::uint64_t middle = low + (high - low) / 2;
    const auto record = log.find(Txid(middle));
    if (record.has_error()) return std::nullopt;
    if (record->info.epoch < newest->info.epoch) {
      low = record->info.pos.txid.value() + 1;
    } else {
      high = record->info.min_txid.value();
      before = record->info.pre;
    }
  }
  return before;
}

}  // namespace

std::vector<Pos> history_samples(const Database& database, Txid upto) {
  const ChangeLog& log = database.log();
  const Txid first = log.first_readable();
  const Txid last = std::min(upto, log.sendable());
  std::vector<Pos> found;
  const auto add = [&](std::uint64_t txid) {
    if (const auto pos = log.position_at(Txid(txid)); pos && txid != 0) found.push_back(*pos);
  };
  // The position before the first change set is known, too.
  const std::uint64_t oldest = first.value() == 0 ? 0 : first.value() - 1;
  const std::uint64_t dense = std::max(oldest, last.value() > kDense ? last.value() - kDense : 0);
  for (std::uint64_t txid = dense; txid <= last.value(); ++txid) add(txid);
  for (std::uint64_t back = 2 * kDense; last.value() > oldest + back; back *= 2) add(last.value() - back);
  if (dense > oldest) add(std::max<std::uint64_t>(oldest, 1));
  // Start at the end of the log: the newest epoch may have written all change sets above `upto`.
  Txid at = log.sendable();
  for (std::size_t epochs = 0; epochs < kMaxEpochs && at >= first; ++epochs) {
    const auto before = before_epoch(log, first, at);
    if (!before || before->txid == Txid(0)) break;
    if (before->txid <= last) found.push_back(*before);
    at = before->txid;
  }
  std::sort(found.begin(), found.end());
  found.erase(std::unique(found.begin(), found.end()), found.end());
  return found;
}

std::optional<Pos> common_ancestor(const Database& database, const std::vector<Pos>& history_samples) {
  for (auto it = history_samples.rbegin(); it != history_samples.rend(); ++it)
    if (database.log().position_at(it->txid) == *it) return *it;
  return std::nullopt;
}

}  // namespace sluice::storage
