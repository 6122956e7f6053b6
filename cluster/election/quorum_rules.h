// The sizes of the quorums of commits and of elections (decision 0009). N is the number of members.
#pragma once

#include <algorithm>

#include "base/check.h"

namespace sluice::cluster {

/// A summary of the `sync` settings of all databases.
struct QuorumRules {
  unsigned copies = 1;     ///< the lowest number above 1 that a setting has; 1 if there is none
  bool has_async = false;  ///< the commits of some databases wait for nothing
  bool majority = false;   ///< a setting is `quorum`
  bool backup = false;     ///< a setting is `backup`
  bool ephemeral = false;  ///< the nodes have no lasting disks, and a primary writes only with its lease

  bool operator==(const QuorumRules&) const = default;
  bool uses_quorum() const { return copies > 1 || majority; }
  /// True if every commit waits for a quorum.
  bool is_synchronous() const { return uses_quorum() && !has_async; }
  /// True if a candidate must not lead without everything that the backup has (decision 0043).
  bool needs_whole_backup() const { return backup || ephemeral; }
  /// True if the backup has all that a candidate needs, so that any node may lead, and no member has to
  /// answer.
  bool needs_only_backup() const { return ephemeral || (backup && !has_async && !uses_quorum()); }
  /// False if the usual successor is no member, so that no vouch would hold it back (decision 0043).
  bool allows_failsafe(std::size_t members) const {
    return !needs_only_backup() || (!ephemeral && members > 1);
  }

  /// Returns the weaker rules, which the commits under either operand satisfy.
  QuorumRules operator|(const QuorumRules& other) const {
    const unsigned lowest = std::min(copies, other.copies);
    return {lowest > 1 ? lowest : std::max(copies, other.copies), has_async || other.has_async,
            majority || other.majority, backup || other.backup, ephemeral && other.ephemeral};
  }

  /// W: how many of `members` hold each commit that has waited.
  std::size_t copies_needed(std::size_t members) const {
    if (!majority) return copies;
    return copies == 1 ? members / 2 + 1 : std::min<std::size_t>(copies, members / 2 + 1);
  }
  /// True if either of two members goes on without the other. Each has every commit, and the record decides
  /// which one remains.
  bool goes_on_alone(std::size_t members) const { return majority && copies == 1 && members <= 2; }
  /// R: how many of `members` have to promise.
  std::size_t answers_needed(std::size_t members) const {
    if (goes_on_alone(members)) return 1;
    const std::size_t holders = copies_needed(members);
    const std::size_t answers = std::max(members + 1 - std::min(holders, members), members / 2 + 1);
    CHECK(answers + holders > members);  // I7: the answers overlap every commit's quorum
    CHECK(2 * answers > members);        // and those of every other election
    return answers;
  }
};

}  // namespace sluice::cluster
