// The cluster's record in the lease store, as the election keeps it. Only who has the newest epoch in it
// changes it.
#include <algorithm>

#include "base/log.h"
#include "cluster/election/election_machine.h"

namespace sluice::cluster {
namespace {

constexpr int kTries = 5;
// A member counts as in sync for so long after it was last seen so: short breaks are not worth a write to the
// store.
constexpr Duration kGrace = std::chrono::seconds(3);
// A node with a new disk takes the place of the member that it was when it has been in sync for so long:
// longer than a member in sync may be behind, so it has everything that the old disk had.
constexpr Duration kProven = std::chrono::seconds(10);

}  // namespace

Result<void> Election::Machine::read_record() {
  TRY_ASSIGN(const ClusterRecord stored, leaser_.read_record(in(options_.store_timeout)));
  TRY_ASSIGN(record_, parse_record(stored.text));
  version_ = stored.version;
  return {};
}

Result<void> Election::Machine::write_record(const Record& record) {
  TRY_ASSIGN(version_, leaser_.write_record({encode_record(record), version_}, in(options_.store_timeout)));
  record_ = record;
  return {};
}

/// The cluster whose data are here.
std::string Election::Machine::joined_cluster() const {
  std::string id = id_store_.load();
  return id.ends_with('?') ? std::string() : id;
}

Result<void> Election::Machine::check_cluster(const Record& record) {
  std::string own = id_store_.load();
  if (own.ends_with('?')) own.pop_back();
  if (own.empty() || record.cluster_id.empty() || own == record.cluster_id) return {};
  return make_error(Errc::invalid_argument,
                    "this node's data belong to cluster " + own + ", the lease store is that of cluster " +
                        record.cluster_id +
                        "; configure the right one, or start with an empty data directory to join");
}

// Before following anybody. The node says that it belongs to the cluster only when the primary counts it
// among the members: it has the cluster's data then.
Result<void> Election::Machine::join_cluster() {
  TRY(read_record());
  TRY(check_cluster(record_));
  if (!joined_cluster().empty()) return {};
  if (record_.cluster_id.empty())
    return make_error(Errc::unavailable, "the cluster's first primary has not begun yet");
  if (record_.find(options_.node_id) != nullptr) return adopt_cluster_id(record_.cluster_id);
  if (!id_store_.load().empty()) return {};
  TRY_ASSIGN(const Promise own, role_.promise(role_.newest_epoch()));
  if (!own.databases.empty()) {
    return make_error(Errc::invalid_argument,
                      "this node has databases of its own, which are not of cluster " + record_.cluster_id +
                          "; start with an empty data directory to join it, and import them");
  }
  return id_store_.save(record_.cluster_id + "?");
}

Result<void> Election::Machine::adopt_cluster_id(const std::string& id) {
  if (joined_cluster() == id) return {};
  TRY(id_store_.save(id));
  MutexLock lock(mutex_);
  status_.cluster_id = id;
  return {};
}

// After this an old primary does not change the record any more, so what it says now holds until this node
// has decided.
Result<void> Election::Machine::claim_record() {
  Result<void> result = make_error(Errc::busy, "the cluster's record changes all the time");
  for (int i = 0; i < kTries; ++i) {
    TRY(still_ours());
    TRY(read_record());
    TRY(check_cluster(record_));
    if (record_.epoch > epoch_) return make_error(Errc::stale_epoch, "a later epoch has begun already");
    Record claimed = record_;
    claimed.epoch = epoch_;
    if (claimed.cluster_id.empty()) claimed.cluster_id = joined_cluster();
    if (claimed.cluster_id.empty()) claimed.cluster_id = to_hex(random_());
    result = write_record(claimed);
    if (result.has_value()) return result;
    // It may have been written although the answer was lost: read it again.
  }
  return result;
}

// Before clients may write: from the first commit on nobody counts as in sync who may lack it for longer than
// usual.
Result<void> Election::Machine::begin_record(const std::vector<Answer>& answers,
                                             const std::set<NodeId>& complete) {
  Record record = record_;
  record.preferred = NodeId(0);
  const bool first = record.members.empty();
  for (const Answer& answer : answers) {
    const NodeId id = answer.promise.id;
    const bool own = id == options_.node_id;
    if (record.find(id) == nullptr && (own || (first && complete.contains(id))))
      record.members.push_back(answer.member);
    if (Member* member = record.find(id)) *member = {id, answer.member.hostname, answer.member.url, false};
  }
  for (Member& member : record.members) member.in_sync = complete.contains(member.id);
  TRY(write_record(record));
  return adopt_cluster_id(record.cluster_id);
}

/// Returns whether anything changed.
bool Election::Machine::update_members(Record& record) {
  const std::string before = encode_record(record);
  record.preferred = NodeId(0);  // of a handoff that came to nothing
  std::map<NodeId, MonotonicTime> since;
  for (const Member& seen : role_.adopted_members()) {
    if (seen.id == options_.node_id || seen.id == NodeId(0)) continue;
    connected_[seen.id] = now();
    if (seen.in_sync) {
      const auto known = in_sync_since_.find(seen.id);
      since[seen.id] = known != in_sync_since_.end() ? known->second : now();
      in_sync_until_[seen.id] = in(kGrace);
    }
    if (Member* member = record.find(seen.id)) {
      member->hostname = seen.hostname;
      member->url = seen.url;
      continue;
    }
    const auto place = std::find_if(record.members.begin(), record.members.end(),
                                    [&](const Member& m) { return !seen.url.empty() && m.url == seen.url; });
    if (place == record.members.end()) {
      if (seen.in_sync) record.members.push_back(seen);
    } else if (seen.in_sync && now() - since[seen.id] >= kProven) {
      *place = seen;
    }
  }
  in_sync_since_ = std::move(since);
  for (Member& member : record.members) {
    const auto until = in_sync_until_.find(member.id);
    member.in_sync =
        member.id == options_.node_id || (until != in_sync_until_.end() && now() < until->second);
  }
  return encode_record(record) != before;
}

/// Who was in sync when the epoch began stays so for the usual time.
void Election::Machine::note_in_sync() {
  in_sync_since_.clear();
  in_sync_until_.clear();
  connected_.clear();
  for (const Member& member : record_.members)
    if (member.in_sync) in_sync_until_[member.id] = in(kGrace);
}

// Commits that counted because of the member must not need it any more. All that was acknowledged before it
// was gone for kProven is on every member that is in sync now; W of those are as good as the W that
// acknowledged.
Result<void> Election::Machine::forget(const std::string& node) {
  if (!leading_ || deposed_ || !keeper_.valid())
    return make_error(Errc::read_only, "this node is not the primary");
  if (static_) return make_error(Errc::unsupported, "with a static lease there are no members to forget");
  update_record();
  if (deposed_) return make_error(Errc::read_only, "a later epoch has begun: the record is its primary's");
  Record record = record_;
  const auto member = std::find_if(record.members.begin(), record.members.end(),
                                   [&](const Member& m) { return is_called(m, node); });
  if (member == record.members.end())
    return make_error(Errc::not_found,
                      "the cluster has no member " + node + "; `sluice status --json` has them");
  if (member->id == options_.node_id)
    return make_error(Errc::invalid_argument, node + " is the primary: promote another node first");
  const auto connected = connected_.find(member->id);
  if (connected != connected_.end() && now() - connected->second < kProven) {
    return make_error(
        Errc::busy,
        fmt::format("{} is connected, or was a moment ago: stop it for good, and try again after {} s", node,
                    std::chrono::duration_cast<std::chrono::seconds>(kProven).count()));
  }
  const Member gone = *member;
  record.members.erase(member);
  const auto up_to_date =
      std::count_if(record.members.begin(), record.members.end(), [](const Member& m) { return m.in_sync; });
  const unsigned needed = copies_needed(static_cast<unsigned>(record.members.size()), options_.rules);
  if (up_to_date < needed)
    return make_error(Errc::busy, fmt::format("{} members besides {} are up to date, commits need {}",
                                              up_to_date, node, needed));
  TRY(write_record(record));
  in_sync_until_.erase(gone.id);
  LOG_INFO("{} ({}) is no member of the cluster any more", gone.hostname, gone.url);
  set_state(ElectionState::leading);
  return {};
}

void Election::Machine::update_record() {
  Record record = record_;
  if (!update_members(record)) return;
  const Result<void> written = write_record(record);
  if (written.has_value()) return set_state(ElectionState::leading);
  // The answer was lost, or somebody else has written.
  const Result<void> read = read_record();
  if (read.has_value() && record_.epoch > epoch_) deposed_ = true;
}

}  // namespace sluice::cluster
