// Runs a cluster through a seeded sequence of faults and checks the invariants.
#pragma once

#include <array>
#include <memory>
#include <string>

#include "tests/fault/sim/computer.h"

namespace sluice::sim {

class FileWorkload;

class Cluster {
 public:
  explicit Cluster(const Options& options);
  /// Returns a description of the first violation, or "".
  std::string run();

 private:
  std::string run_files();
  void disturb_files(FileWorkload& workload);
  void disturb();
  void disturb_network(std::size_t node);
  void disturb_store(std::size_t node);
  void lose_store(std::size_t node);
  void disturb_node(std::size_t node);
  void replace_disk(std::size_t node);
  void heal();
  std::optional<std::size_t> primary() const;
  std::string stalled(Time since) const;
  std::string unsettled() const;
  std::string await_rest();
  std::string compare();
  std::string find_lost();
  std::uint64_t random(std::uint64_t below) { return Scheduler::instance().random(below); }

  const Options options_;
  /// The machine that injects faults. Its file operations are not recorded.
  struct World : Machine {
    World() : Machine("world") {}
    void enter() override { powerloss::Recorder::use(nothing); }
    powerloss::Recorder nothing;
  };

  World world_;
  Ledger ledger_;
  std::array<std::unique_ptr<Computer>, kNodes> nodes_;
};

}  // namespace sluice::sim
