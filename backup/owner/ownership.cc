#include "backup/owner/ownership.h"

#include "backup/archive/history.h"
#include "backup/store/store_errors.h"
#include "base/log.h"
#include "base/timestamp.h"

namespace sluice::backup {
namespace {

/// The clusters that have owned the backup up to `claim`.
std::vector<std::uint64_t> clusters_of(const Claim& claim) {
  constexpr std::size_t kMostClusters = 256;  // a claim must stay small
  std::vector<std::uint64_t> clusters = claim.former_clusters;
  if (claim.cluster != 0 && !std::ranges::contains(clusters, claim.cluster))
    clusters.push_back(claim.cluster);
  if (clusters.size() > kMostClusters) clusters.erase(clusters.begin());
  return clusters;
}

}  // namespace

bool Ownership::is_own(const Claim& claim) const {
  if (claim.node == NodeId(0) || (!self_.lease.empty() && claim.claimant.lease == self_.lease)) return true;
  const bool is_same_node = claim.node == local_.node_id();
  if (claim.cluster == 0)
    return is_same_node ||
           std::ranges::contains(lineage_->epochs, claim.node, &storage::LineageEpoch::primary);
  if (claim.cluster != lineage_->cluster) return false;
  if (self_.is_elected && claim.claimant.is_elected) return true;  // their lease decides
  // A promoted replica and a copy of the data directory know the same epochs as a primary that still runs.
  return is_same_node && lineage_->find({claim.epoch, claim.epoch_id}) != nullptr;
}

Claim Ownership::own_claim(std::uint64_t number) const {
  Claim claim{number, local_.node_id(), self_, own_process_space()};
  claim.former_clusters = former_clusters_;
  if (standing_ != Standing::leading) return claim;
  claim.cluster = lineage_->cluster;
  claim.epoch = lineage_->number();
  claim.epoch_id = lineage_->current()->id;
  return claim;
}

// It may have been away while this cluster replaced its owner, so it says nothing about this cluster's data.
bool Ownership::is_unrelated(const Claim& claim) const {
  return rank_ == StoreRank::further && !std::ranges::contains(clusters_of(claim), lineage_->cluster);
}

// A server that has only tried the backup, and has ended, gives it back.
Result<void> Ownership::check(const Claim& claim, Intent intent) {
  const bool is_successor = self_.is_elected && claim.claimant.is_elected &&
                            claim.cluster == lineage_->cluster && claim.epoch > lineage_->number();
  if (is_successor && intent == Intent::continue_backup)
    return make_error(Errc::stale_epoch,
                      fmt::format("the primary of epoch {} writes {} now", claim.epoch, store_.url()));
  if (is_own(claim)) return {};
  const bool is_predecessor =
      claim.cluster == lineage_->cluster && lineage_->find({claim.epoch, claim.epoch_id}) != nullptr;
  if (intent == Intent::continue_backup && !is_predecessor) {
    TRY_ASSIGN(const std::optional<History> history, if_intact(read_history(store_)));
    if (history && !history->points.empty() && history->cluster != lineage_->cluster)
      return make_error(
          Errc::position,
          fmt::format("the server {} owns the backup {}, which has other data, as of {}", claim.claimant.host,
                      store_.url(), format_utc(history->points.back().time_ms)));
  }
  Result<void> ended = watch_.check_ended(claim);
  // A node that was promoted without the store only delays its uploads, until that primary shows a sign of
  // life.
  if (is_predecessor && standing_ == Standing::leading && ended.has_error() &&
      ended.error().code == Errc::busy)
    return make_error(Errc::unavailable, ended.error().message);
  return ended;
}

Result<void> Ownership::check() {
  const MutexLock lock(mutex_);
  TRY_ASSIGN(const Claim claim, read_claim(store_));
  return is_unrelated(claim) ? Result<void>() : check(claim, Intent::continue_backup);
}

Result<void> Ownership::acquire(Intent intent) {
  const MonotonicTime began = local_.clock().now();
  TRY_ASSIGN(const Claim former, read_claim(store_));
  const Result<void> checked = check(former, intent);
  if (checked.has_error() && is_owned_elsewhere(checked.error()) && intent == Intent::continue_backup &&
      is_unrelated(former))
    return make_error(Errc::invalid_argument, checked.error().message + kHowToContinue);
  TRY(checked);
  former_clusters_ = clusters_of(former);
  const Result<void> written = write_claim(store_, own_claim(former.number + 1), local_.clock().wall_ms());
  // The owner of a full store must still be able to expire its objects.
  if (written.has_error() && written.error().code == Errc::no_space && is_own(former)) {
    number_ = former.number;
    return {};
  }
  TRY(written);
  if (!is_own(former)) LOG_INFO("taking over {} from {}", store_.url(), former.claimant.host);
  number_ = former.number + 1;
  held_until_ = began + ownership_period(self_);
  return {};
}

Result<void> Ownership::confirm(Intent intent) {
  constexpr int kMaxConflicts = 3;
  if (number_) {
    TRY_ASSIGN(const std::uint64_t latest, latest_claim(store_));
    if (latest == *number_) return {};
  }
  number_.reset();
  held_until_ = kLongAgo;
  for (int conflicts = 1;; ++conflicts) {
    Result<void> acquired = acquire(intent);
    if (acquired.has_value() || acquired.error().code != Errc::exists) return acquired;
    if (conflicts == kMaxConflicts) return make_error(Errc::unavailable, acquired.error().message);
  }
}

Result<void> Ownership::hold() {
  const auto is_held = [this] { return local_.clock().now() < held_until_.load(); };
  if (is_held()) return {};
  const MutexLock lock(mutex_);
  return is_held() ? Result<void>() : confirm(Intent::continue_backup);
}

Result<void> Ownership::take_over() {
  const MutexLock lock(mutex_);
  return confirm(Intent::take_over);
}

Result<void> Ownership::confirm() {
  const MutexLock lock(mutex_);
  return confirm(Intent::continue_backup);
}

void Ownership::note_heartbeat(MonotonicTime began) {
  const MutexLock lock(mutex_);
  if (number_) held_until_ = began + ownership_period(self_);
}

Result<void> Ownership::renew() {
  const MutexLock lock(mutex_);
  const MonotonicTime began = local_.clock().now();
  if (!number_ || is_released_ || held_until_.load() > began + ownership_period(self_) / 2) return {};
  const Claim next = own_claim(*number_ + 1);
  if (Result<void> written = write_claim(store_, next, local_.clock().wall_ms()); written.has_error()) {
    // Only the answer may have been lost, now or at the last call.
    TRY_ASSIGN(const Claim latest, read_claim(store_));
    const bool is_stored = latest.number == next.number && latest.node == next.node &&
                           latest.claimant.process == next.claimant.process &&
                           latest.process_space == next.process_space;
    if (!is_stored) return written;
    number_ = next.number;
    return {};  // its age is unknown, so the period stays
  }
  number_ = next.number;
  held_until_ = began + ownership_period(self_);
  return {};
}

// It keeps its number and its period, so that late work of this term does not claim the backup again.
Result<void> Ownership::release() {
  const MutexLock lock(mutex_);
  if (!number_) return {};
  Claim claim = own_claim(*number_ + 1);
  claim.is_released = true;
  TRY(write_claim(store_, claim, local_.clock().wall_ms()));
  number_ = claim.number;
  is_released_ = true;
  return {};
}

}  // namespace sluice::backup
