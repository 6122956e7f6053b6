#include "tests/fault/sim/cluster.h"

#include <fmt/format.h>

#include <algorithm>
#include <filesystem>
#include <set>

#include "tests/fault/powerloss/app_mount.h"
#include "tests/fault/sim/application.h"
#include "tests/fault/sim/file_workload.h"
#include "tests/fault/sim/lease_store.h"
#include "tests/fault/sim/log.h"
#include "tests/fault/sim/mount.h"
#include "tests/fault/sim/network.h"

namespace sluice::sim {
namespace {

using namespace std::chrono_literals;

constexpr int kDisturbances = 12;
constexpr int kFileRounds = 3;
constexpr Time kLongestRepair = 120s;

double seconds(Time time) {
  return std::chrono::duration<double>(time).count();
}

}  // namespace

Cluster::Cluster(const Options& options) : options_(options) {
  Scheduler::instance().begin(options_.seed, world_);
  ledger_.forward = options_.forward;
  ledger_.replicas_create = options_.forward && random(2) == 0;
  install_disks(options_.files);
  Network::instance().begin(kNodes);
  LeaseStore::instance().broken = options_.broken_lease;
  hide_forwarding_errors(options_.broken_commit);
  powerloss::forget_syncs(options_.forget);
  for (std::size_t i = 0; i < kNodes; ++i) {
    nodes_[i] = std::make_unique<Computer>(i, options_, ledger_);
    nodes_[i]->start();
  }
}

std::string Cluster::run() {
  if (options_.files) return run_files();
  Scheduler& scheduler = Scheduler::instance();
  std::string wrong = await_rest();
  if (!wrong.empty())
    return "before any fault: " + (ledger_.violation().empty() ? wrong : ledger_.violation());
  // The other nodes hold all data of the replaced disk. The new disk does not count until it has joined.
  if (random(4) == 0) replace_disk(random(kNodes));
  for (int i = 0; i < kDisturbances && ledger_.violation().empty(); ++i) {
    disturb();
    scheduler.sleep(scheduler.random(10ms, 3s));
    if (random(3) == 0) heal();
  }
  if (ledger_.violation().empty()) {
    heal();
    wrong = await_rest();
  }
  return !ledger_.violation().empty() ? ledger_.violation() : wrong;
}

// The first round has no faults. The workload runs beside the faults, which can therefore interrupt a call.
std::string Cluster::run_files() {
  Scheduler& scheduler = Scheduler::instance();
  FileWorkload workload(nodes_, options_);
  std::string wrong = workload.settle();
  for (int round = 0; round < kFileRounds && wrong.empty() && ledger_.violation().empty(); ++round) {
    const std::uint64_t faults = round == 0 ? 0 : 1 + random(3);
    workload.start(faults != 0);
    scheduler.sleep(scheduler.random(50ms, 300ms));
    for (std::uint64_t i = 0; i < faults; ++i) {
      disturb_files(workload);
      scheduler.sleep(random(3) == 0 ? scheduler.random(3s, 5s) : scheduler.random(1ms, 300ms));
      if (random(2) == 0) heal();
    }
    heal();
    wrong = workload.finish();
    if (wrong.empty()) wrong = workload.settle();
  }
  return !ledger_.violation().empty() ? ledger_.violation() : wrong;
}

// ---- faults ----

// Adds the crashes that matter most to files: in the middle of a call, and of all nodes at once.
void Cluster::disturb_files(FileWorkload& workload) {
  const std::uint64_t what = random(6);
  if (what >= 3) return disturb();
  const std::size_t any = random(kNodes);
  const std::size_t node = random(3) == 0 ? any : primary().value_or(any);
  if (!nodes_[node]->on()) return;
  const std::uint64_t operations = 1 + random(40);
  const End how = what == 0 ? End::killed : End::power;
  say(fmt::format("node {} {} in {} operations", node, what == 0 ? "is killed" : "loses its power",
                  operations));
  nodes_[node]->end_at(operations, how);
  for (int i = 0; i < 300 && nodes_[node]->on(); ++i) Scheduler::instance().sleep(1ms);
  if (what != 2) return;
  say("all nodes lose their power");
  workload.note_power_failure_of_all_nodes();
  for (const auto& other : nodes_)
    if (other->on()) other->end(End::power);
}

void Cluster::disturb() {
  const std::size_t any = random(kNodes);
  const std::size_t node = random(2) == 0 ? any : primary().value_or(any);
  switch (random(4)) {
    case 0:
      return disturb_network(node);
    case 1:
      return disturb_store(node);
    default:
      return disturb_node(node);
  }
}

void Cluster::disturb_network(std::size_t node) {
  Network& network = Network::instance();
  const std::size_t other = (node + 1 + random(kNodes - 1)) % kNodes;
  switch (random(4)) {
    case 0:
      say(fmt::format("node {} is isolated", node));
      if (random(3) != 0) lose_store(node);
      for (std::size_t i = 0; i < kNodes; ++i) {
        if (i == node) continue;
        network.cut(i, node, true);
        network.cut(node, i, true);
      }
      break;
    case 1:
      say(fmt::format("nothing goes from node {} to node {}", node, other));
      network.cut(node, other, true);
      break;
    case 2:
      say(fmt::format("node {} and node {} do not see each other", node, other));
      network.cut(node, other, true);
      network.cut(other, node, true);
      break;
    default: {
      const Time latency = Scheduler::instance().random(100us, 200ms);
      say(fmt::format("packets take up to {:.1f} ms", 1000 * seconds(latency)));
      network.set_latency(latency);
    }
  }
}

void Cluster::disturb_store(std::size_t node) {
  LeaseStore& store = LeaseStore::instance();
  switch (random(3)) {
    case 0:
      say("the lease store hangs");
      store.hangs = true;
      break;
    case 1:
      store.lost_percent = static_cast<unsigned>(random(40));
      say(fmt::format("{} % of the lease store's answers are lost", store.lost_percent));
      break;
    default:
      lose_store(node);
  }
}

void Cluster::lose_store(std::size_t node) {
  if (!nodes_[node]->on()) return;
  say(fmt::format("node {} does not reach the lease store", node));
  LeaseStore::instance().without.insert(&nodes_[node]->machine());
}

void Cluster::disturb_node(std::size_t node) {
  Scheduler& scheduler = Scheduler::instance();
  Computer& computer = *nodes_[node];
  if (!computer.on()) return;
  const std::uint64_t what = random(8);
  switch (what) {
    case 0:
      say(fmt::format("node {} loses its power", node));
      return computer.end(End::power);
    case 1:
    case 2: {
      const std::uint64_t operations = 1 + random(300);
      say(fmt::format("node {} loses its power in {} operations", node, operations));
      return computer.end_at(operations);
    }
    case 3:
      say(fmt::format("node {} is killed", node));
      return computer.end(End::killed);
    case 4: {
      const Time pause = scheduler.random(10ms, 8s);
      say(fmt::format("node {} stands still for {:.3f} s", node, seconds(pause)));
      return computer.pause(pause);
    }
    case 5:
      computer.machine().wall_offset = scheduler.random(Time(-3600s), Time(3600s));
      return say(fmt::format("node {}: the wall clock jumps by {:.0f} s", node,
                             seconds(computer.machine().wall_offset)));
    case 6:
      say(fmt::format("node {} is stopped", node));
      return computer.stop();
    default:
      if (!computer.serves()) return;
      say(fmt::format("node {} is to become the primary", node));
      computer.promote();
  }
}

void Cluster::replace_disk(std::size_t node) {
  say(fmt::format("node {} gets a new disk", node));
  nodes_[node]->end(End::wiped);
  nodes_[node]->start();
}

void Cluster::heal() {
  say("all faults are cleared");
  Network::instance().heal();
  Network::instance().set_latency(500us);
  LeaseStore& store = LeaseStore::instance();
  store.hangs = false;
  store.lost_percent = 0;
  store.without.clear();
  for (const auto& node : nodes_) {
    node->end_at(0);
    if (node->on())
      node->machine().stopped_until = std::min(node->machine().stopped_until, Scheduler::instance().now());
    else
      node->start();
  }
}

// ---- invariants ----

std::optional<std::size_t> Cluster::primary() const {
  for (std::size_t i = 0; i < kNodes; ++i)
    if (nodes_[i]->serves() && nodes_[i]->node().summary().role == storage::Role::primary) return i;
  return std::nullopt;
}

/// Returns the commits that are missing among those begun after `since`, or "". Each database needs two. With
/// forwarding, every node must commit, and two as replicas.
std::string Cluster::stalled(Time since) const {
  for (const Database& database : kDatabases) {
    std::size_t commits = 0;
    std::set<std::size_t> nodes;
    std::set<std::size_t> replicas;
    for (const auto& [tag, one] : ledger_.acknowledged()) {
      if (one.began < since || one.database != database.name) continue;
      ++commits;
      nodes.insert(one.node);
      if (one.on_replica) replicas.insert(one.node);
    }
    if (commits < 2 || (options_.forward && (nodes.size() < kNodes || replicas.size() < kNodes - 1)))
      return fmt::format("{} has {} commits from {} nodes, of which {} are replicas", database.name, commits,
                         nodes.size(), replicas.size());
  }
  return {};
}

/// Returns the reason why a node has not reached the primary's positions, or "" if all have.
std::string Cluster::unsettled() const {
  const auto leader = primary();
  if (!leader) return "there is no primary";
  const server::NodeStatus first = nodes_[*leader]->node().status();
  if (first.databases.size() != std::size(kDatabases))
    return fmt::format("the primary has {} databases", first.databases.size());
  for (std::size_t i = 0; i < kNodes; ++i) {
    if (!nodes_[i]->serves()) return fmt::format("node {} does not serve", i);
    const server::NodeStatus status = nodes_[i]->node().status();
    if (i != *leader && (status.role != storage::Role::replica || !status.ready()))
      return fmt::format("node {}: {}", i, status.not_ready_reason());
    for (const server::DatabaseStatus& one : first.databases) {
      const server::DatabaseStatus* const there = status.find(one.name);
      if (there == nullptr || there->pos != one.pos || (there->applied && *there->applied != one.pos))
        return fmt::format("node {} is at {} in {}, the primary at {}", i,
                           there != nullptr ? there->pos : Pos{}, one.name, one.pos);
    }
  }
  return {};
}

std::string Cluster::await_rest() {
  Scheduler& scheduler = Scheduler::instance();
  const Time limit = scheduler.now() + kLongestRepair;
  ledger_.applications_write = true;
  // Liveness: the applications must be able to commit.
  const Time healed = scheduler.now();
  std::string why;
  while (!(why = stalled(healed)).empty() && scheduler.now() < limit && ledger_.violation().empty())
    scheduler.sleep(50ms);
  if (!why.empty()) return "the applications cannot commit: " + why;
  ledger_.applications_write = false;
  while (std::any_of(nodes_.begin(), nodes_.end(), [](const auto& node) { return node->busy(); }))
    scheduler.sleep(10ms);
  scheduler.sleep(300ms);  // for the tail, which finds the last commits
  while (!(why = unsettled()).empty() && scheduler.now() < limit && ledger_.violation().empty())
    scheduler.sleep(50ms);
  if (!why.empty()) return "the cluster does not come to rest: " + why;
  const auto on_replica = [](const auto& entry) { return entry.second.on_replica; };
  say(fmt::format("at rest, {} commits, {} of them on replicas, {} turns", ledger_.acknowledged().size(),
                  std::ranges::count_if(ledger_.acknowledged(), on_replica), scheduler.turns()));
  std::string wrong = compare();
  ledger_.applications_write = true;
  return wrong;
}

std::string Cluster::compare() {
  for (const Database& database : kDatabases) {
    const std::string content = nodes_[0]->content(database.name);
    for (std::size_t i = 1; i < kNodes; ++i)
      if (nodes_[i]->content(database.name) != content)
        return fmt::format("I3: nodes 0 and {} differ in {}", i, database.name);
    if (const std::string wrong = nodes_[0]->audit(database.name); !wrong.empty())
      return fmt::format("{} is not serializable: {}", database.name, wrong);
  }
  for (std::size_t i = 0; i < kNodes; ++i) {
    for (const Database& database : kDatabases) {
      // After a power failure, the replica would discard its copy, unless the journal is its own client's.
      if (i != primary() && nodes_[i]->has_journal(database.name))
        return fmt::format("node {} is a replica, and has a journal beside {}", i, database.name);
      const std::string question = fmt::format("/v1/databases/{}/verify", database.name);
      std::string report = nodes_[i]->post(question);
      for (int tries = 0; tries < 20 && report.find("try again") != std::string::npos; ++tries) {
        Scheduler::instance().sleep(100ms);
        report = nodes_[i]->post(question);
      }
      if (report.find("\"ok\":true") == std::string::npos) return fmt::format("I3: node {}: {}", i, report);
    }
  }
  return find_lost();
}

// I7, I8.
std::string Cluster::find_lost() {
  std::set<std::string> there;
  const auto add = [&](const std::string& database, const std::string& lines) {
    std::size_t at = 0;
    while (at < lines.size()) {
      const std::size_t end = std::min(lines.find(',', at), lines.size());
      const std::string line = lines.substr(at, end - at);
      there.insert(database + ":" + line.substr(0, line.rfind(':')));
      at = end + 1;
    }
  };
  for (const Database& database : kDatabases) {
    add(database.name, nodes_[0]->content(database.name));
    if (options_.quorum) continue;
    for (const auto& node : nodes_)
      for (const std::string& lines : node->quarantine(database.name)) add(database.name, lines);
  }
  const auto exists = [&there](const Transaction& one) {
    return there.contains(fmt::format("{}:{}:{}", one.database, one.number, one.tag));
  };
  for (const auto& [tag, one] : ledger_.aborted()) {
    if (exists(one))
      return fmt::format("line {} of {} (tag {}) exists, although its transaction on node {} was aborted",
                         one.number, one.database, tag, one.node);
  }
  for (const auto& [tag, one] : ledger_.acknowledged()) {
    if (exists(one)) continue;
    return fmt::format("{}: line {} of {} (tag {}), which node {} committed in epoch {} at {:.3f} s, is lost",
                       options_.quorum ? "I7" : "I8", one.number, one.database, tag, one.node, one.epoch,
                       seconds(one.began));
  }
  return {};
}

}  // namespace sluice::sim
