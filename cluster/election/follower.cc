#include "cluster/election/follower.h"

namespace sluice::cluster {

constexpr Duration kFollowerInterval = std::chrono::seconds(5);  // between steps if no event arrives
constexpr std::uint64_t kEpochsLeftToStaticPrimaries = 100;

std::optional<MonotonicTime> Follower::step() {
  const auto [known, primary] = ctx_.status.observation();
  if (!known) return ctx_.after(kFollowerInterval);
  const PrimaryInfo& self = ctx_.options.self;
  const bool own = primary && primary->url == self.url && primary->hostname == self.hostname;
  if (!primary) return schedule_candidacy();
  reset_timer();
  if (own) {  // this node held the lease before a restart, or has just released it
    if (ctx_.now() < ctx_.retry_at) return ctx_.after(kFollowerInterval);
    return blocked(ElectionState::waiting, "this node's previous lease must expire first");
  }
  // The backoff after failed campaigns can be longer than a new primary waits for its quorum.
  if (std::exchange(seen_, primary) != primary)
    ctx_.retry_at = std::min(ctx_.retry_at, ctx_.after(ctx_.options.cut_off_timeout));
  if (following_ != primary && ctx_.now() >= ctx_.retry_at) follow(*primary);
  if (following_ != primary) return std::max(ctx_.retry_at, ctx_.after(std::chrono::milliseconds(10)));
  return ctx_.after(kFollowerInterval);
}

void Follower::follow(const PrimaryInfo& primary) {
  const Result<void> joined = ctx_.membership.join(ctx_.role);
  if (joined.has_error()) {
    const bool foreign = joined.error().code == Errc::invalid_argument;
    return ctx_.back_off(joined.error(), foreign ? ElectionState::foreign : ElectionState::waiting, epoch());
  }
  const Result<void> followed = ctx_.role.follow(primary);
  following_.reset();
  if (followed.has_error())
    return ctx_.back_off(with_context("following " + primary.hostname, followed.error()),
                         ElectionState::waiting, epoch());
  following_ = primary;
  ctx_.failures = 0;
  ctx_.publish(ElectionState::following, epoch());
}

std::optional<MonotonicTime> Follower::schedule_candidacy() {
  if (!ctx_.options.candidate && !ctx_.forced())
    return blocked(ElectionState::waiting, "the cluster has no primary, and this node is not a candidate");
  if (const DiskHealth disk = ctx_.role.disk_health(); disk.state != DiskHealth::State::healthy) {
    ctx_.publish(ElectionState::waiting, epoch(), disk.problem + ": this node cannot lead");
    reset_timer();
    return ctx_.after(ctx_.options.retry);
  }
  if (!acquire_at_ || ctx_.now() >= *acquire_at_) {
    const NodeId preferred_before = ctx_.membership.record().preferred;
    if (const Result<void> loaded = ctx_.membership.read(); loaded.has_error()) {
      ctx_.back_off(loaded.error(), ElectionState::waiting, epoch());
      reset_timer();
      return ctx_.retry_at;
    }
    // Another node may have led and begun a handoff between two polls of the store. The delay then starts
    // again, so that the target of that handoff acquires the lease first.
    const NodeId preferred = ctx_.membership.record().preferred;
    if (preferred != preferred_before && preferred != NodeId(0)) reset_timer();
  }
  if (!acquire_at_) {
    const Record& record = ctx_.membership.record();
    const bool preferred = record.preferred == ctx_.node_id() && ctx_.failures == 0;
    const Duration delay = preferred || ctx_.forced() ? Duration::zero() : candidacy_delay(record);
    if (record.excludes(ctx_.node_id()) && !ctx_.forced() && !ctx_.role.can_recover())
      return blocked(ElectionState::stale, kNotAMember);
    acquire_at_ = preferred ? ctx_.now() : std::max(ctx_.after(delay), ctx_.retry_at);
  }
  const MonotonicTime due = acquire_at_.value_or(ctx_.retry_at);
  if (ctx_.now() < due) return due;
  reset_timer();
  return std::nullopt;
}

// The target of a handoff goes first, then the members that are in sync.
Duration Follower::candidacy_delay(const Record& record) {
  Duration delay = ctx_.random_up_to(ctx_.options.jitter);
  if (record.preferred != NodeId(0)) delay += ctx_.options.handoff_timeout;
  const Member* self = record.find(ctx_.node_id());
  const bool behind = record.members.empty()
                          ? ctx_.role.newest_epoch() == Epoch(0)
                          : self == nullptr || !self->in_sync || self->url != ctx_.options.self.url;
  if (behind) delay += 4 * ctx_.options.jitter;
  if (ctx_.may_be_unreachable) delay += ctx_.options.cut_off_timeout;
  return delay;
}

MonotonicTime Follower::blocked(ElectionState state, const std::string& reason) {
  ctx_.publish(state, epoch(), reason);
  return ctx_.after(kFollowerInterval);
}

std::unique_ptr<Lease> Follower::acquire_lease() {
  ctx_.publish(ElectionState::candidate, epoch());
  Epoch newest = std::max(ctx_.role.newest_epoch(), ctx_.membership.record().epoch);
  // A static primary that this node does not know of may have taken further numbers. It could not follow a
  // lower epoch when it joins later.
  if (const auto lineage = ctx_.role.lineage(); lineage->is_static())
    newest = std::max(newest, Epoch(lineage->number().value() + kEpochsLeftToStaticPrimaries));
  auto lease = ctx_.leaser.acquire(ctx_.options.self, newest, ctx_.after(ctx_.options.store_timeout));
  if (lease.has_value()) return std::move(*lease);
  ctx_.back_off(with_context("acquiring the lease", lease.error()), ElectionState::waiting, epoch());
  return nullptr;
}

}  // namespace sluice::cluster
