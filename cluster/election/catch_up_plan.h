// Decides from the members' promises whether this node may begin an epoch and which data it must fetch first
// (decision 0009, steps 3 and 4). Pure functions.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "cluster/election/cluster_record.h"

namespace sluice::cluster {

struct Answer {
  Member member;
  Promise promise;
  /// The advertised URL. `member.url` is the address that was asked.
  const std::string& url() const { return promise.url.empty() ? member.url : promise.url; }
};

/// Databases to fetch from one member. TXID 0: the cluster lacks the database; the local copy is quarantined.
/// The list is empty if only the member's manifest is needed.
struct Lacking {
  Member member;
  std::map<std::string, Holding> databases;
};

struct CatchUpPlan {
  bool enough = false;     ///< enough members responded to begin an epoch
  std::string waits_for;   ///< otherwise, the human-readable reason
  bool all_empty = false;  ///< a node answered at every member's URL, and none has a database
  /// Enough members responded, and none of them is known to run on an old copy of its disk.
  bool has_quorum_commits = false;
  /// The last primary is handing over and has answered, so that nothing else has later commits.
  bool is_handoff = false;
  /// No node that has answered has the data with which the last epoch began.
  bool misses_last_epoch = false;
  storage::Lineage lineage;  ///< the history that the epoch continues; its cluster is 0 for a new cluster
  std::vector<Lacking> lacking;
  std::set<NodeId> complete;  ///< this node, and the elected nodes that have the epoch's initial data
};

/// True if two holdings have the same pages. Two primaries can reach one position with crafted change sets,
/// so their epochs must agree too, as far as they are known.
bool is_same_copy(const Holding& one, const Holding& other);

/// `answers` begins with this node's own. `silent` lists the members that did not respond. Nodes of other
/// clusters count as silent, and so do nodes with a static lease once the record has members.
CatchUpPlan plan_catch_up(const Record& record, const QuorumRules& rules, std::vector<Answer> answers,
                          std::vector<Member> silent);

}  // namespace sluice::cluster
