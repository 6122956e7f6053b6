// What the answers to "promise" say (decision 0009, steps 3 and 4): may this node begin an epoch, and what
// does it lack? No side effects.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "cluster/election/cluster_record.h"

namespace sluice::cluster {

struct Answer {
  Member member;
  Promise promise;
};

/// What to fetch from one member. A holding with TXID 0: the cluster does not have this database, ours is put
/// away.
struct Lacking {
  Member member;
  std::map<std::string, Holding> databases;
};

struct CatchUpPlan {
  bool enough = false;    ///< these nodes can speak for the cluster
  std::string waits_for;  ///< if not: whom, for people
  std::vector<Lacking> lacking;
  std::set<NodeId> complete;  ///< who has everything that the epoch begins with; this node will
};

struct QuorumRules {
  unsigned members = 0;  ///< N of the configuration; 0: as many as the record has
  /// W: 1 if every database is `async`, else the least of those that are not; 0: a majority of N.
  unsigned copies = 1;
};
/// W: how many of `members` hold a commit before it is acknowledged.
unsigned copies_needed(unsigned members, const QuorumRules& rules);
/// How many of `members` (N, or more that have joined) have to promise.
unsigned answers_needed(unsigned members, const QuorumRules& rules);

/// `answers` begins with this node's own; `silent`: who was asked and did not answer.
CatchUpPlan plan_catch_up(const Record& record, const QuorumRules& rules, const std::vector<Answer>& answers,
                          const std::vector<Member>& silent);

}  // namespace sluice::cluster
