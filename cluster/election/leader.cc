#include "cluster/election/leader.h"

#include "base/check.h"
#include "cluster/election/final_transfer.h"

namespace sluice::cluster {

constexpr Duration kRecordInterval = std::chrono::seconds(1);
// A member stays in sync in the record for this long, so that short interruptions cause no write.
constexpr Duration kInSyncGrace = std::chrono::seconds(3);
// Exceeds the lag of any in-sync member, which therefore has every commit that is older than this.
constexpr std::chrono::seconds kLagBound{10};

Leader::Leader(ElectionContext& context, Epoch lease_epoch, Origin origin)
    : ctx_(context), epoch_(lease_epoch), record_loaded_(origin == Origin::elected) {
  reset_timers();
  // A node that leads by force, or as the only member, must wait until other nodes have joined it. Otherwise
  // the limit allows for the former primary, which connects only after its demotion.
  if (origin == Origin::elected && !ctx_.forced() && ctx_.membership.record().members.size() > 1)
    quorum_expires_ = ctx_.after(2 * ctx_.options.cut_off_timeout);
}

void Leader::reset_timers() {
  record_due_ = ctx_.now();
  in_sync_since_.clear();
  in_sync_until_.clear();
  last_connected_.clear();
  for (const Member& member : ctx_.membership.record().members)
    if (member.in_sync) in_sync_until_[member.id] = ctx_.after(kInSyncGrace);
}

void Leader::report_lost_lease() {
  if (epoch_ == Epoch(0))
    LOG_WARN("the epoch of the previous process is over");
  else
    LOG_WARN("epoch {} is over: {}", epoch_,
             superseded_ ? "a later epoch has begun" : "the lease was not renewed in time, or was given up");
  if (!superseded_) ctx_.status.update([](ElectionStatus& s) { ++s.leases_lost; });
}

Result<Leader::NextStep> Leader::step() {
  if (!record_loaded_) return load_record();
  if (ctx_.now() >= record_due_) {
    if (quorum_lost())
      return make_error(Errc::unavailable, "stepped down: too few members are connected for a commit");
    update_record();
    record_due_ = ctx_.after(kRecordInterval);
  }
  return superseded_ ? NextStep() : NextStep(record_due_);
}

Leader::NextStep Leader::load_record() {
  if (const Result<void> loaded = ctx_.membership.read(); loaded.has_error()) {
    LOG_WARN("could not read the cluster record, will retry: {}", loaded.error().message);
    return ctx_.after(ctx_.options.retry / 4);
  }
  record_loaded_ = true;
  if (ctx_.membership.record().epoch != epoch_) supersede();
  reset_timers();
  // Assume that every member had adopted the epoch and was connected to the previous process until now.
  quorum_expires_ = ctx_.after(ctx_.options.cut_off_timeout);
  for (const Member& member : ctx_.membership.record().members) last_connected_[member.id] = ctx_.now();
  if (!superseded_) ctx_.publish(ElectionState::leading, epoch_);
  return std::nullopt;
}

// Members may need long to catch up and adopt the epoch. Until they have, their connections count.
bool Leader::quorum_lost() {
  const unsigned copies =
      copies_needed(static_cast<unsigned>(ctx_.membership.record().members.size()), ctx_.options.rules);
  if (copies <= 1) return false;
  const bool has_quorum = ctx_.role.adopted_members().size() + 1 >= copies;
  had_quorum_ |= has_quorum;
  if (has_quorum || (!had_quorum_ && quorum_expires_ && ctx_.role.connected_members() + 1 >= copies))
    quorum_expires_ = std::max(quorum_expires_.value_or(kLongAgo), ctx_.after(ctx_.options.cut_off_timeout));
  ctx_.may_be_unreachable = !had_quorum_;
  return quorum_expires_ && ctx_.now() >= *quorum_expires_;
}

void Leader::update_record() {
  Record record = ctx_.membership.record();
  record.preferred = NodeId(0);  // left by a failed handoff
  update_members(record);
  CHECK(record.members.size() >= ctx_.membership.record().members.size());  // I7: only forget() removes one
  if (encode_record(record) == encode_record(ctx_.membership.record())) return;
  if (write_record(record).has_value()) ctx_.publish(ElectionState::leading, epoch_);
}

Result<void> Leader::write_record(const Record& record) {
  Result<void> written = ctx_.membership.write(record);
  // The response was lost, or another node has changed the record. Further writes need its new version.
  if (written.has_error() && ctx_.membership.read().has_value() && ctx_.membership.record().epoch > epoch_)
    supersede();
  return written;
}

// A node with a member's id at a new URL has moved or is a clone. It may take the member's place if the
// member is gone and the node has every commit that the member acknowledged.
bool Leader::may_move(const Member& seen, const std::vector<Member>& connected) const {
  const auto is_twin = [&](const Member& other) { return other.id == seen.id && other.url != seen.url; };
  if (!seen.in_sync || std::any_of(connected.begin(), connected.end(), is_twin)) return false;
  const auto last = last_connected_.find(seen.id);
  return ctx_.options.rules.copies == 1 || last == last_connected_.end() ||
         ctx_.now() - last->second >= kInSyncGrace + kRecordInterval;
}

void Leader::update_members(Record& record) {
  const NodeId self = ctx_.node_id();
  std::map<NodeId, MonotonicTime> since;
  const std::vector<Member> connected = ctx_.role.adopted_members();
  for (const Member& seen : connected) {
    if (seen.id == self || seen.id == NodeId(0)) continue;
    if (record.find(seen.id) != nullptr && !record.lists(seen.id, seen.url) && !may_move(seen, connected))
      continue;
    last_connected_[seen.id] = ctx_.now();
    if (seen.in_sync) {
      const auto known = in_sync_since_.find(seen.id);
      since[seen.id] = known != in_sync_since_.end() ? known->second : ctx_.now();
      in_sync_until_[seen.id] = ctx_.after(kInSyncGrace);
    }
    if (Member* member = record.find(seen.id)) {
      member->hostname = seen.hostname;
      member->url = seen.url;
      continue;
    }
    const auto old = std::find_if(record.members.begin(), record.members.end(),
                                  [&](const Member& m) { return !seen.url.empty() && m.url == seen.url; });
    if (old == record.members.end()) {
      if (seen.in_sync) record.members.push_back(seen);
    } else if (seen.in_sync && ctx_.now() - since[seen.id] >= kLagBound) {
      *old = seen;  // the node's new disk now has every commit that its old disk had
    }
  }
  in_sync_since_ = std::move(since);
  for (Member& member : record.members) {
    const auto until = in_sync_until_.find(member.id);
    member.in_sync = member.id == self || (until != in_sync_until_.end() && ctx_.now() < until->second);
    const auto is_this_member = [&](const Member& m) { return m.id == member.id && m.url == member.url; };
    const auto seen = std::find_if(connected.begin(), connected.end(), is_this_member);
    if (member.id != self && seen == connected.end()) continue;
    // A member on an old copy of its disk reports a lower counter until it has caught up.
    member.counter = std::max(member.adopted == epoch_ ? member.counter : 0,
                              member.id == self ? ctx_.role.advance_counter() : seen->counter);
    member.adopted = epoch_;
  }
}

Result<Member> Leader::find_successor(const std::string& node) const {
  std::string reason = "there is no connected member " + node;
  for (const Member& member : ctx_.role.adopted_members()) {
    if (member.id == ctx_.node_id() || (!node.empty() && !has_name(member, node))) continue;
    if (member.in_sync && ctx_.membership.record().lists(member.id, member.url)) return member;
    reason = node + " is not up to date yet";
  }
  if (node.empty()) return make_error(Errc::not_found, "no other member is up to date");
  return make_error(Errc::busy, reason);
}

Result<Member> Leader::choose_successor(const std::string& node) {
  if (!record_loaded_) load_record();
  if (!record_loaded_) return make_error(Errc::unavailable, "cannot read the cluster record; try again");
  if (!superseded_) update_record();  // a node may have caught up since the last step
  if (superseded_) return make_error(Errc::read_only, "a later epoch has begun; retry on the new primary");
  TRY_ASSIGN(Member next, find_successor(node));
  CHECK(next.in_sync && next.id != ctx_.node_id());
  Record record = ctx_.membership.record();
  record.preferred = next.id;
  TRY(write_record(record));
  LOG_INFO("handing over to {}", next.hostname.empty() ? next.url : next.hostname);
  return next;
}

// A clone, or a node that has not joined yet, does not count in the next election.
std::vector<Backlog> Leader::member_backlogs() const {
  std::vector<Backlog> backlogs = ctx_.role.backlogs();
  std::erase_if(backlogs, [this](const Backlog& backlog) {
    return backlog.id == ctx_.node_id() || !ctx_.membership.record().lists(backlog.id, backlog.url);
  });
  return backlogs;
}

// I7. Until now, "in sync" has allowed a lag of some seconds, which only a failure may cost. From here on it
// means that the member has every commit, and the next election needs the answer of such a member.
Result<void> Leader::record_backlogs(const std::vector<Backlog>& backlogs, NodeId preferred) {
  Record record = ctx_.membership.record();
  if (record.epoch != epoch_) return make_error(Errc::stale_epoch, "a later epoch has begun");
  record.preferred = preferred;
  for (Member& member : record.members) {
    const auto is_complete = [&](const Backlog& b) { return b.id == member.id && b.is_empty(); };
    member.in_sync = member.id == ctx_.node_id() || std::ranges::any_of(backlogs, is_complete);
  }
  if (encode_record(record) == encode_record(ctx_.membership.record())) return {};
  TRY(write_record(record));
  ctx_.publish(ElectionState::stepping_down, epoch_);
  return {};
}

// Returns `wanted`, or without it any member, once that has every commit.
Result<NodeId> Leader::await_complete_member(std::optional<NodeId> wanted) {
  // Most transfers end sooner, and need no write to the store while the applications wait.
  constexpr Duration kRecordAfter = std::chrono::milliseconds(100);
  for (FinalTransfer transfer(ctx_.tasks);;) {
    const std::vector<Backlog> backlogs = member_backlogs();
    std::vector<Backlog> awaited;
    std::optional<NodeId> complete;
    for (const Backlog& backlog : backlogs) {
      if (wanted && backlog.id != *wanted) continue;
      if (!backlog.is_empty())
        awaited.push_back(backlog);
      else if (!complete || backlog.id == ctx_.membership.record().preferred)
        complete = backlog.id;
    }
    if (complete) return *complete;
    if (!has_lease()) return make_error(Errc::stale_epoch, "the lease ended first");
    if (!awaited.empty() && std::ranges::all_of(awaited, &Backlog::has_left))
      return make_error(Errc::cancelled, awaited.front().url + " has been stopped");
    // From now on the process may be killed, or lose the lease, without a lagging member taking over.
    if (transfer.elapsed() >= kRecordAfter)
      (void)record_backlogs(backlogs, ctx_.membership.record().preferred);
    TRY(transfer.wait(awaited));
  }
}

Result<void> Leader::send_last_commits(const std::optional<Member>& successor) {
  ctx_.publish(ElectionState::stepping_down, epoch_);
  ctx_.role.stop_writes(std::min(ctx_.keeper.ends(), ctx_.after(ctx_.options.handoff_timeout)));
  const Result<void> captured = ctx_.role.capture_last_commits();
  const bool is_alone = record_loaded_ && ctx_.membership.record().members.size() == 1;
  const bool has_nothing_to_send =
      !ctx_.role.has_changes() && std::ranges::none_of(member_backlogs(), &Backlog::is_connected);
  if (is_alone || has_nothing_to_send) {
    const bool is_full = captured.has_error() && captured.error().code == Errc::no_space;
    return is_full ? with_context("some commits are not in the change log", captured.error())
                   : Result<void>();
  }

  const Result<NodeId> first = await_complete_member(successor ? std::optional(successor->id) : std::nullopt);
  const Result<NodeId> next = first.has_error() && successor ? await_complete_member(std::nullopt) : first;
  // If no other member has the commits, this node is the best next primary.
  const NodeId preferred = next.has_value() ? *next : ctx_.node_id();
  Result<void> recorded = record_backlogs(member_backlogs(), preferred);
  // A failed write has read the record's present version.
  if (recorded.has_error() && has_lease()) recorded = record_backlogs(member_backlogs(), preferred);
  if (recorded.has_error())
    LOG_WARN("cannot record which members have the last commits: {}", recorded.error().message);

  const bool is_last_to_stop =
      ctx_.jobs.stopping() && next.has_error() && next.error().code == Errc::cancelled;
  if (is_last_to_stop && recorded.has_value()) {
    LOG_WARN(
        "the other members were stopped before the last commits; this node must take part in the next "
        "election");
    return {};
  }
  if (next.has_error())
    return make_error(Errc::unavailable,
                      "the last commits were not handed over: " + first.error().message +
                          ". This node keeps them; it must take part in the next election");
  if (captured.has_error()) return with_context("some commits were not handed over", captured.error());
  if (first.has_error()) return make_error(Errc::busy, "another member will lead: " + first.error().message);
  return {};
}

// No acknowledged commit may depend on the removed member. Once it has been disconnected for kLagBound, every
// in-sync member has all commits that it acknowledged, so any W in-sync members replace the original quorum.
Result<void> Leader::forget(const std::string& node) {
  update_record();
  if (superseded_) return make_error(Errc::read_only, "a later epoch has begun; retry on the new primary");
  Record record = ctx_.membership.record();
  const auto member = std::find_if(record.members.begin(), record.members.end(),
                                   [&](const Member& m) { return has_name(m, node); });
  if (member == record.members.end())
    return make_error(Errc::not_found, "the cluster has no member " + node + "; see `sluice status --json`");
  if (member->id == ctx_.node_id())
    return make_error(Errc::invalid_argument, node + " is the primary: promote another node first");
  const auto connected = last_connected_.find(member->id);
  if (connected != last_connected_.end() && ctx_.now() - connected->second < kLagBound)
    return make_error(
        Errc::busy, fmt::format("{} is connected, or was a moment ago: shut it down and try again after {} s",
                                node, kLagBound.count()));
  const Member removed = *member;
  record.members.erase(member);
  const auto up_to_date =
      std::count_if(record.members.begin(), record.members.end(), [](const Member& m) { return m.in_sync; });
  const unsigned needed = copies_needed(static_cast<unsigned>(record.members.size()), ctx_.options.rules);
  if (up_to_date < needed)
    return make_error(Errc::busy, fmt::format("{} members besides {} are up to date, but commits need {}",
                                              up_to_date, node, needed));
  TRY(write_record(record));
  in_sync_until_.erase(removed.id);
  LOG_INFO("removed member {} ({}) from the cluster", removed.hostname, removed.url);
  ctx_.publish(ElectionState::leading, epoch_);
  return {};
}

}  // namespace sluice::cluster
