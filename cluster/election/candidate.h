#pragma once

#include "cluster/election/election_context.h"

namespace sluice::cluster {

/// The election state in which the node holds the lease but does not accept writes yet.
class Candidate {
 public:
  /// `replaced_url` names the lost primary whose lease this node has taken over, or is empty.
  Candidate(ElectionContext& context, Epoch lease_epoch, std::string replaced_url)
      : ctx_(context), epoch_(lease_epoch), replaced_url_(std::move(replaced_url)) {}

  Epoch epoch() const { return epoch_; }
  /// Records that another node has begun a later epoch.
  void supersede() { superseded_ = true; }
  /// Collects promises, fetches missing data and makes the node the primary. Runs queued jobs meanwhile.
  /// Errc::position: too few members responded. Errc::invalid_argument: the data is another cluster's.
  Result<void> campaign();

 private:
  Result<void> check_lease() const;
  Result<void> run_jobs();
  std::vector<Member> members_to_ask() const;
  Result<void> collect_promises(std::vector<Answer>& answers, std::vector<Member>& silent);
  Result<void> outlast_vouch(MonotonicTime ends, const std::vector<Answer>& answers);
  Result<void> recover_from_backup();
  Result<void> fetch(const Lacking& lacking);

  ElectionContext& ctx_;
  Epoch epoch_;
  const std::string replaced_url_;
  bool superseded_ = false;
};

}  // namespace sluice::cluster
