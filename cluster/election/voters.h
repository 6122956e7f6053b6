// Chooses the members, which vote in elections and count in quorums. Every other node only reads. A pure
// function; the Leader makes the change safely (docs/internals/election.md#voters).
#pragma once

#include <set>

#include "cluster/election/node_role.h"

namespace sluice::cluster {

struct VoterChoice {
  std::vector<Member> present;  ///< the record's list
  std::vector<Member> spares;   ///< other candidates that are in sync, the best first
  std::set<NodeId> away;        ///< of `present`: they have stopped, are stopping, or stay silent
  std::set<NodeId> readers;     ///< of `present`: they are no candidates
  std::set<NodeId> required;    ///< the primary, and the target of a handoff
  std::size_t wanted = 0;       ///< the number of voters while there are enough candidates
  std::size_t fewest = 0;  ///< an absent voter without a replacement stays if there are no more than this
};

std::vector<Member> choose_voters(const VoterChoice& choice);

/// The number of voters for an operator who has listed `listed` nodes, and wants up to `copies` of each
/// commit.
std::size_t wanted_voters(std::size_t listed, unsigned copies);
/// VoterChoice::fewest for a list of `voters`.
std::size_t fewest_voters(const QuorumRules& rules, std::size_t voters, unsigned copies);

}  // namespace sluice::cluster
