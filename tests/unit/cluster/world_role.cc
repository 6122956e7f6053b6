#include "tests/unit/cluster/world_role.h"

#include <algorithm>

namespace sluice::cluster {
namespace {

using namespace std::chrono_literals;

// Ids are unique and replace() copies only prefixes, so histories that share a commit share all earlier ones.
std::size_t common_length(const History& a, const History& b) {
  std::size_t length = std::min(a.size(), b.size());
  while (length > 0 && a[length - 1] != b[length - 1]) --length;
  return length;
}

Holding holding(const History& history) {
  // The last commit stands for the content before it, too.
  if (history.empty()) return {};
  return {{Txid(history.size()), Checksum(history.back().id)}, history.back().epoch};
}

}  // namespace

std::optional<std::size_t> World::Role::find(const std::string& url) const {
  for (std::size_t i = 0; i < world_.nodes_.size(); ++i)
    if (world_.url(i) == url) return i;
  return std::nullopt;
}

Result<Promise> World::Role::promise(Epoch epoch) {
  if (epoch < disk().promised) return make_error(Errc::stale_epoch, "promised to a later epoch");
  if (const DiskHealth health = disk_health(); !health.problem.empty())
    return make_error(Errc::io, health.problem);
  if (writable_) stop_writes(world_.simulation_.machine(node_).clock().now() + 1s);
  simulation().sleep(simulation().random(100us, 3ms));
  disk().promised = epoch;
  Promise promise{disk().id, disk().adopted, {}};
  promise.lineage = disk().lineage;
  for (const auto& [name, history] : disk().databases) promise.databases[name] = holding(history);
  return promise;
}

template <class T>
Result<T> World::Role::call(const std::string& url, MonotonicTime deadline,
                            const std::function<Result<T>(Node&, MonotonicTime)>& handler) {
  Clock& clock = world_.simulation_.machine(node_).clock();
  const auto other = find(url);
  simulation().sleep(simulation().random(100us, 3ms));
  if (!other || world_.nodes_[*other]->dead || world_.nodes_[*other]->refuses_requests)
    return make_error(Errc::unavailable, "connection refused");
  Result<T> answer = make_error(Errc::deadline, "no answer");
  if (can_connect_to(*other)) {
    Tasks& there = world_.simulation_.machine(*other);
    const MonotonicTime until = there.clock().now() + (deadline - clock.now());
    // The call runs on the target machine, so that it pauses when that machine is suspended.
    ++world_.nodes_[*other]->calls;
    there.start("api", [&] { answer = handler(*world_.nodes_[*other], until); }).reset();
    --world_.nodes_[*other]->calls;
    simulation().sleep(simulation().random(100us, 3ms));
    if (can_connect_to(*other) && clock.now() <= deadline) return answer;
  }
  if (clock.now() < deadline) simulation().sleep(deadline - clock.now() + 1us);
  return make_error(Errc::deadline, "no answer");
}

Result<Promise> World::Role::ask_promise(const Member& member, Epoch epoch, MonotonicTime deadline) {
  return call<Promise>(member.url, deadline,
                       [&](Node& node, MonotonicTime until) { return node.election->promise(epoch, until); });
}

Result<PeerState> World::Role::ask_state(const Member& member, MonotonicTime deadline) {
  return call<PeerState>(member.url, deadline,
                         [](Node& node, MonotonicTime) { return node.election->peer_state(); });
}

Result<Duration> World::Role::ask_vouch(const Member& member, const PrimaryInfo& self, Duration term,
                                        MonotonicTime deadline) {
  return call<Duration>(member.url, deadline, [&](Node& node, MonotonicTime) -> Result<Duration> {
    if (node.disk.id != member.id) return make_error(Errc::unavailable, "another node");
    return node.election->vouch(self, term);
  });
}

Result<std::string> World::Role::ask_to_reach(const Member& member, const Member& target,
                                              MonotonicTime deadline) {
  return call<std::string>(member.url, deadline, [&](Node& node, MonotonicTime until) -> Result<std::string> {
    const Result<PeerState> state = node.role->ask_state(target, until - 1s);
    return state.has_error() ? state.error().message : std::string();
  });
}

std::optional<std::uint64_t> World::Role::reads_from_primary() const {
  const auto other = follows_ ? find(follows_->url) : std::nullopt;
  if (!other || !can_connect_to(*other) || world_.nodes_[*other]->role->leads_ != follows_->epoch)
    return std::nullopt;
  return static_cast<std::uint64_t>(simulation().now() / 250ms);  // heartbeats
}

void World::Role::set_voters(const MemberLists& lists) {
  voters_ = lists;
  for (const auto& [name, history] : disk().databases) lengths_when_voters_set_[name] = history.size();
}

std::vector<Member> World::Role::members_with_earlier_commits() const {
  std::vector<Member> members = adopted_members();
  std::erase_if(members, [this](const Member& member) {
    return !std::ranges::all_of(lengths_when_voters_set_, [&](const auto& one) {
      return holds(*find(member.url), one.first, one.second);
    });
  });
  return members;
}

void World::Role::replace(History& history, const History& with, std::size_t length) {
  const std::size_t common = common_length(history, with);
  for (std::size_t i = common; i < history.size(); ++i) disk().lost_and_found.insert(history[i].id);
  history.resize(common);
  for (std::size_t i = common; i < length; ++i) history.push_back(with[i]);
}

Result<void> World::Role::pull(const Member& member, const std::map<std::string, Holding>& databases,
                               FunctionRef<Result<void>()> may_continue) {
  const auto other = find(member.url);
  for (const auto& [name, wanted] : databases) {
    simulation().sleep(simulation().random(100us, 5ms));
    TRY(may_continue());
    if (!other || !can_connect_to(*other)) return make_error(Errc::unavailable, "connection lost");
    const History theirs = world_.nodes_[*other]->disk.databases[name];
    const auto length = static_cast<std::size_t>(wanted.pos.txid.value());
    if (theirs.size() < length || (length > 0 && theirs[length - 1].id != wanted.pos.checksum.value()))
      return make_error(Errc::unavailable, "it no longer has that");
    replace(disk().databases[name], theirs, length);
  }
  return {};
}

Result<void> World::Role::follow(const std::optional<PrimaryInfo>& primary) {
  if (writable_) stop_writes(world_.simulation_.machine(node_).clock().now() + 1s);
  leads_ = Epoch(0);
  follows_.reset();
  simulation().sleep(simulation().random(1ms, 10ms));
  if (simulation().random(200) < world_.store_.lost_percent) return make_error(Errc::io, "simulated");
  follows_ = primary;
  return {};
}

Result<void> World::Role::lead(Epoch epoch) {
  const unsigned stops = stops_;
  simulation().sleep(simulation().random(1ms, 10ms));
  if (epoch < disk().promised) return make_error(Errc::stale_epoch, "promised to a later epoch");
  disk().adopted = disk().promised = epoch;
  disk().lineage.begin({epoch, 0, disk().id}, {});
  simulation().sleep(simulation().random(100us, 2ms));
  if (stops_ != stops) return make_error(Errc::cancelled, "the epoch ended before it began");
  starting_.clear();
  for (const auto& [name, history] : disk().databases) starting_[name] = history.size();
  leads_ = epoch;
  writable_ = true;
  return {};
}

void World::Role::stop_writes(MonotonicTime) {
  ++stops_;
  simulation().sleep(simulation().random(100us, 20ms));
  if (!world_.options_.broken_fence) writable_ = false;
}

std::vector<Member> World::Role::adopted_members() const {
  std::vector<Member> members;
  for (std::size_t i = 0; i < world_.nodes_.size(); ++i) {
    const Node& node = *world_.nodes_[i];
    if (i == node_ || !is_connected_from(i) || node.disk.adopted != leads_ || !node.role->follows_) continue;
    std::size_t behind = 0;
    for (const auto& [name, history] : disk().databases) {
      const auto theirs = node.disk.databases.find(name);
      behind += history.size() -
                std::min(history.size(), theirs == node.disk.databases.end() ? 0 : theirs->second.size());
    }
    members.push_back({node.disk.id, "node" + std::to_string(i), world_.url(i), behind < 30});
    members.back().is_candidate = !world_.options_.not_candidates.contains(i);
  }
  return members;
}

std::size_t World::Role::connected_members() const {
  std::size_t count = 0;
  for (std::size_t i = 0; i < world_.nodes_.size(); ++i)
    if (i != node_ && is_connected_from(i) && world_.nodes_[i]->role->follows_) ++count;
  return count;
}

std::vector<Backlog> World::Role::backlogs() {
  std::vector<Backlog> backlogs;
  for (std::size_t i = 0; i < world_.nodes_.size(); ++i) {
    Node& node = *world_.nodes_[i];
    // World::kill() has to stop the election. It cannot reach the store any more, and must not wait.
    if (world_.nodes_[node_]->dead) backlogs.push_back({node.disk.id, world_.url(i), "", 0});
    if (i == node_ || !is_connected_from(i) || !node.role->follows_ || node.role->follows_->epoch != leads_)
      continue;
    Backlog& backlog = backlogs.emplace_back(Backlog{node.disk.id, world_.url(i), "", 0});
    for (const auto& [name, history] : disk().databases) {
      const auto theirs = node.disk.databases.find(name);
      const std::size_t common =
          theirs == node.disk.databases.end() ? 0 : common_length(history, theirs->second);
      backlog.progress += common;
      if (common < history.size()) backlog.missing = name;
    }
  }
  return backlogs;
}

std::size_t World::Role::starting(const std::string& database) const {
  const auto found = starting_.find(database);
  return found == starting_.end() ? 0 : found->second;
}

void World::Role::commit(const std::string& database, std::uint64_t id) {
  disk().databases[database].push_back({leads_, id});
}

void World::Role::replicate() {
  if (!follows_ || simulation().now() < replicated_at_ + world_.replica_interval_) return;
  replicated_at_ = simulation().now();
  const auto other = find(follows_->url);
  if (!other || !can_connect_to(*other)) return;
  const Role& primary = *world_.nodes_[*other]->role;
  if (primary.leads_ != follows_->epoch || disk().promised > primary.leads_) return;
  disk().promised = primary.leads_;
  disk().lineage = primary.disk().lineage;
  const auto& theirs = primary.disk().databases;
  bool whole = true;
  for (const auto& [name, history] : theirs) {
    History& ours = disk().databases[name];
    const bool behind = ours.size() < primary.starting(name) || common_length(ours, history) < ours.size();
    const std::size_t length = std::max(common_length(ours, history), primary.starting(name));
    // One database after the other, a few commits at a time, and not always.
    if (simulation().random(4) == 0) {
      whole = whole && !behind;
      continue;
    }
    const std::size_t more = world_.replica_interval_ != Duration(0) ? 1 : simulation().random(20);
    replace(ours, history, std::min(history.size(), length + more));
  }
  for (auto& [name, ours] : disk().databases)
    if (!theirs.contains(name)) replace(ours, {}, 0);
  std::erase_if(disk().databases, [&](const auto& entry) { return !theirs.contains(entry.first); });
  if (whole) disk().adopted = primary.leads_;
}

bool World::Role::holds(std::size_t other, const std::string& database, std::size_t length) const {
  const Disk& theirs = world_.nodes_[other]->disk;
  if (!is_connected_from(other) || theirs.adopted != leads_ || theirs.promised != leads_) return false;
  const auto found = theirs.databases.find(database);
  return (found != theirs.databases.end() ? found->second.size() : 0) >= length;
}

bool World::Role::has_quorum(const std::string& database, std::size_t length) const {
  const std::size_t copies = this->copies();
  return copies == 1 ||
         (!voters_.empty() && std::ranges::all_of(voters_, [&](const std::vector<Member>& list) {
           const auto holders = std::ranges::count_if(list, [&](const Member& member) {
             const std::size_t other = *find(member.url);
             return member.id == world_.nodes_[other]->disk.id &&
                    (other == node_ || holds(other, database, length));
           });
           return static_cast<std::size_t>(holders) >= (copies == 0 ? list.size() / 2 + 1 : copies);
         }));
}

}  // namespace sluice::cluster
