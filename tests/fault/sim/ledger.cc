#include "tests/fault/sim/ledger.h"

#include <fmt/format.h>

namespace sluice::sim {

void Ledger::violate(const std::string& what) {
  const double now = std::chrono::duration<double>(Scheduler::instance().now()).count();
  if (violation_.empty()) violation_ = fmt::format("at {:.3f} s: {}", now, what);
}

void Ledger::acknowledge(const Transaction& done, bool excused) {
  acknowledged_[done.tag] = done;
  const auto [primary_epoch, first] = epochs_.try_emplace(done.epoch, done.node, Scheduler::instance().now());
  if (primary_epoch->second.first != done.node)
    violate(fmt::format("I3: nodes {} and {} both commit in epoch {}", primary_epoch->second.first, done.node,
                        done.epoch));
  const auto& [newest, who] = *epochs_.rbegin();
  if (newest > done.epoch && who.second < done.began && !excused)
    violate(fmt::format("I6: node {} commits in epoch {} after node {} has in epoch {}", done.node,
                        done.epoch, who.first, newest));
}

}  // namespace sluice::sim
