#include "tests/unit/cluster/world.h"

#include <fmt/format.h>

#include "tests/unit/cluster/world_role.h"
#include "tests/unit/cluster/world_store.h"

namespace sluice::cluster {
namespace {

using namespace std::chrono_literals;

// A machine that resumes after SIGSTOP needs a moment to detect that its lease has expired.
constexpr Duration kMaxOpen = 100ms;

}  // namespace

World::World(std::uint64_t seed, WorldOptions options)
    : options_(std::move(options)), simulation_(seed, options_.nodes) {
  for (std::size_t i = 0; i < options_.nodes; ++i) {
    nodes_.push_back(std::make_unique<Node>());
    nodes_[i]->disk.id = NodeId(100 + i);
  }
  simulation_.at_rest([this] { check_at_rest(); });
  for (std::size_t i = 0; i < options_.nodes; ++i)
    if (!options_.not_started.contains(i)) start(i);
}

World::~World() {
  for (std::size_t i = 0; i < nodes_.size(); ++i)
    if (running(i)) kill(i);
}

void World::start(std::size_t index) {
  start(index, nullptr);
}

void World::hot_restart(std::size_t index) {
  Left left = nodes_[index]->left;
  nodes_[index]->role->leave(left);
  kill(index);
  start(index, &left);
}

void World::start(std::size_t index, const Left* left) {
  Node& node = *nodes_[index];
  Tasks& machine = simulation_.machine(index);
  node.dead = false;
  node.role = std::make_unique<Role>(*this, index);
  node.leaser = std::make_unique<Store>(*this, index);
  ElectionOptions options;
  options.self = {"node" + std::to_string(index), url(index), Epoch(0)};
  options.node_id = node.disk.id;
  options.candidate = !options_.not_candidates.contains(index);
  options.vouch_term = options_.lease_time;
  options.stop_time = 200ms;
  options.store_timeout = 1s;
  options.note_lease = [&node](const cluster::Lease* held) {
    node.left.lease = held != nullptr ? held->epoch() : Epoch(0);
    if (held != nullptr) node.left.expires = held->expires();
  };
  for (std::size_t i = 0; i < options_.nodes; ++i)
    if (!options_.not_started.contains(i)) options.members.push_back(url(i));
  node.election = Election::create(machine, *node.leaser, *node.role, options);
  if (left != nullptr) {
    const bool good = left->lease != Epoch(0) && left->lease >= node.disk.promised;
    node.role->resume(*left, good && machine.clock().now() + options.stop_time < left->expires);
    std::shared_ptr<cluster::Lease> lease;
    if (good) lease = std::move(*node.leaser->resume("", left->lease, left->expires));
    node.election->resume(std::move(lease), left->leads != Epoch(0));
  }
  node.election->start();
  node.tasks.push_back(machine.start("replica", [this, &node] {
    while (!node.dead) {
      node.role->replicate();
      simulation_.sleep(simulation_.random(1ms, 10ms));
    }
  }));
  node.tasks.push_back(machine.start("client", [this, &node, index] {
    while (!node.dead) {
      if (options_.clients) commit(index, simulation_.random(2) == 0 ? "app.db" : "other.db");
      acknowledge(index);
      simulation_.sleep(simulation_.random(1ms, 20ms));
    }
  }));
}

Result<void> World::stop(std::size_t index) {
  Result<void> stopped = nodes_[index]->election->stop();
  kill(index);
  return stopped;
}

void World::kill(std::size_t index) {
  Node& node = *nodes_[index];
  node.dead = true;
  node.leaser->cancel();
  node.tasks.clear();
  while (node.calls > 0) simulation_.sleep(10ms);
  node.election.reset();
  node.role.reset();
  node.leaser.reset();
}

void World::cut_off(std::size_t node, bool from_store, bool from_nodes) {
  nodes_[node]->without_store = from_store;
  nodes_[node]->without_nodes = from_nodes;
}

bool World::reachable(std::size_t from, std::size_t to) const {
  const Node& a = *nodes_[from];
  const Node& b = *nodes_[to];
  return !a.dead && !b.dead && !a.without_nodes && !b.without_nodes && !simulation_.stopped(to) && b.role &&
         b.election && !cut_links_.contains({from, to});
}

bool World::commit(std::size_t node, const std::string& database) {
  Role* role = nodes_[node]->role.get();
  if (nodes_[node]->dead || !role || !role->writable()) return false;
  role->commit(database, ++commits_);
  if (role->copies() == 1) acknowledged_.insert(commits_);
  return true;
}

// With a quorum a commit succeeds when enough members have it, and this node may still say so.
void World::acknowledge(std::size_t index) {
  const Node& node = *nodes_[index];
  if (node.dead || node.role->copies() == 1 || !node.role->writable()) return;
  for (const auto& [name, history] : node.disk.databases) {
    for (std::size_t length = history.size(); length > 0; --length) {
      const Commit& commit = history[length - 1];
      if (commit.epoch != node.role->leads() || acknowledged_.contains(commit.id)) break;
      if (!node.role->has_quorum(name, length)) continue;
      for (std::size_t i = length;
           i > 0 && history[i - 1].epoch == commit.epoch && acknowledged_.insert(history[i - 1].id).second;
           --i) {
      }
      break;
    }
  }
}

void World::check_at_rest() {
  std::string writers;
  int count = 0;
  for (std::size_t i = 0; i < nodes_.size(); ++i) {
    const Node& node = *nodes_[i];
    if (node.dead || !node.role || !node.role->writable() || !node.role->has_quorum("", 0)) continue;
    if (simulation_.stopped(i) ||
        (simulation_.resumed_at(i) > Duration(0) && simulation_.now() < simulation_.resumed_at(i) + kMaxOpen))
      continue;
    writers += fmt::format(" node{} (epoch {})", i, node.role->leads());
    ++count;
  }
  if (count > 1 && violation_.empty())
    violation_ = fmt::format("two primaries at {} us:{}", simulation_.now() / 1us, writers);
}

std::optional<std::size_t> World::primary() const {
  std::optional<std::size_t> newest;
  for (std::size_t i = 0; i < nodes_.size(); ++i) {
    const Node& node = *nodes_[i];
    if (!node.dead && node.role && node.role->writable() && node.election &&
        node.election->status().state == ElectionState::leading &&
        (!newest || node.role->leads() > nodes_[*newest]->role->leads()))
      newest = i;
  }
  return newest;
}

bool World::wait(Duration limit, const std::function<bool()>& condition) {
  const Duration end = simulation_.now() + limit;
  while (!condition()) {
    if (simulation_.now() >= end) return false;
    simulation_.sleep(5ms);
  }
  return true;
}

bool World::settled() const {
  const auto leader = primary();
  if (!leader) return false;
  const Role& role = *nodes_[*leader]->role;
  for (std::size_t i = 0; i < nodes_.size(); ++i) {
    const Node& node = *nodes_[i];
    if (i == *leader) continue;
    if (node.dead || !node.role->follows() || node.role->follows()->epoch != role.leads() ||
        node.disk.adopted != role.leads())
      return false;
  }
  return true;
}

std::string World::describe() const {
  std::string out;
  for (std::size_t i = 0; i < nodes_.size(); ++i) {
    const Node& node = *nodes_[i];
    out += fmt::format("node{}: promised {} adopted {}", i, node.disk.promised, node.disk.adopted);
    for (const auto& [name, history] : node.disk.databases)
      out +=
          fmt::format(" {}:{}@{}", name, history.size(), history.empty() ? Epoch(0) : history.back().epoch);
    if (node.election) {
      const ElectionStatus status = node.election->status();
      out += fmt::format(" {} ({}) {}", to_string(status.state), status.waits_for, status.store_error);
    }
    out += "\n";
  }
  return out + "record: " + store_.record;
}

}  // namespace sluice::cluster
