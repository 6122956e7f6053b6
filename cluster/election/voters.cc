#include "cluster/election/voters.h"

#include <algorithm>

namespace sluice::cluster {
namespace {

constexpr std::size_t kUsualVoters = 3;

}  // namespace

std::vector<Member> choose_voters(const VoterChoice& choice) {
  std::vector<Member> voters;
  const auto add = [&voters](const std::vector<Member>& nodes, std::size_t limit, auto accepts) {
    for (const Member& node : nodes)
      if (voters.size() < limit && accepts(node.id) && !std::ranges::contains(voters, node.id, &Member::id))
        voters.push_back(node);
  };
  const auto is_required = [&choice](NodeId id) { return choice.required.contains(id); };
  add(choice.present, SIZE_MAX, is_required);
  add(choice.spares, SIZE_MAX, is_required);
  add(choice.present, choice.wanted,
      [&](NodeId id) { return !choice.away.contains(id) && !choice.readers.contains(id); });
  add(choice.spares, choice.wanted, [](NodeId) { return true; });
  add(choice.present, choice.fewest, [&choice](NodeId id) { return !choice.readers.contains(id); });
  return voters;
}

std::size_t wanted_voters(std::size_t listed, unsigned copies) {
  return std::max({kUsualVoters, listed, 2 * std::size_t{copies} - 1});
}

// A cluster of three never falls back to one copy by itself, because its operator counts on two.
std::size_t fewest_voters(const QuorumRules& rules, std::size_t voters, unsigned copies) {
  if (rules.ephemeral || rules.goes_on_alone(voters)) return 1;
  return std::max<std::size_t>(kUsualVoters, copies);
}

}  // namespace sluice::cluster
